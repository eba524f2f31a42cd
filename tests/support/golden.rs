//! Files of the repository that are generated from the code.

use std::fs;

/// Checks that a file equals what `generate` makes of its present text, or writes it if `BLESS` is set.
#[track_caller]
pub fn check(file: &str, generate: impl FnOnce(&str) -> String) {
    let path = crate::repository().join(file);
    let text = fs::read_to_string(&path).unwrap_or_default();
    let expected = generate(&text);
    if std::env::var_os("BLESS").is_some() {
        fs::write(&path, &expected).expect("the file is written");
    } else {
        assert!(text == expected, "{file} is out of date: run this test with BLESS=1, or `make fix`");
    }
}
