//! Skips tests that need something which the machine lacks. `make test` lists them at its end.

use std::env;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::thread;

/// Notes that the current test is skipped. `remedy` is a sentence that tells the user how to run it.
/// Panics instead if `FASTPACA_TEST_NO_SKIP` is set, as in CI.
pub fn skip(remedy: &str) {
    assert!(env::var_os("FASTPACA_TEST_NO_SKIP").is_none(), "this test cannot run. {remedy}");
    eprintln!("SKIPPED. {remedy}");
    let Some(list) = env::var_os("FASTPACA_TEST_SKIPPED") else { return };
    let line = format!("{remedy}\t{}\n", thread::current().name().unwrap_or("a test"));
    let list = File::options().append(true).create(true).open(list);
    list.and_then(|mut list| list.write_all(line.as_bytes())).expect("the list is writable");
}

/// Finds a program on the `PATH`, or in `/usr/sbin`, which most users do not have on theirs.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let dirs = env::split_paths(&path).chain(["/usr/sbin".into()]);
    dirs.map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// Whether a program is installed. If not, the test is skipped.
pub fn has(program: &str) -> bool {
    let is_installed = find(program).is_some();
    if !is_installed {
        skip(&format!("Install {program}."));
    }
    is_installed
}
