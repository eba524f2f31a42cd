//! The reads that a released version got wrong, and that are therefore not compared for that version.
//!
//! `corrected.txt` has sections. A heading names versions and a reason: `#VERSIONS:reason-with-hyphens`.
//! `VERSIONS` are separated by commas, and `..VERSION` includes all earlier ones. Each further line is a part
//! of the path of a read. No line has a space, and no path has a `#`, so other tools can take the file as a
//! plain list of words.

use crate::VERSIONS;

const CORRECTED: &str = include_str!("corrected.txt");

/// Parts of the paths whose responses were corrected after this version.
pub(crate) fn after(version: &str) -> Vec<&'static str> {
    let position = |version: &str| {
        let position = VERSIONS.iter().position(|known| *known == version);
        position.unwrap_or_else(|| panic!("{version} is not among the VERSIONS"))
    };
    let includes = |named: &str| match named.strip_prefix("..") {
        Some(last) => position(version) <= position(last),
        None => position(version) == position(named),
    };
    let mut applies = None;
    let mut paths = Vec::new();
    for line in CORRECTED.lines().filter(|line| !line.is_empty()) {
        assert!(!line.contains(char::is_whitespace), "a line has a space: {line}");
        if let Some(heading) = line.strip_prefix('#') {
            let (versions, reason) = heading.split_once(':').unwrap_or_default();
            assert!(!reason.is_empty(), "a heading lacks its reason: {line}");
            applies = Some(versions.split(',').any(includes));
        } else if applies.expect("the file begins with a heading") {
            paths.push(line);
        }
    }
    paths
}

#[test]
fn a_correction_exempts_only_the_versions_that_it_names() {
    let path = "/v1/conversations/kept-called-again/window?format=openai-chat";
    assert!(after("36387b45").contains(&path));
    assert!(!after("92a75b47").contains(&path));
}
