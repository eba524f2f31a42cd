//! A Python with the packages of `.ci/requirements.txt`.

use std::path::PathBuf;
use std::process::Command;

use super::faults::skip;

/// The path of Python. Returns `None` and prints a line if it cannot be installed.
pub fn python() -> Option<PathBuf> {
    let made = Command::new(crate::repository().join(".ci/python")).output();
    let made = made.expect("a script of the project");
    if !made.status.success() {
        skip(&String::from_utf8_lossy(&made.stderr));
        return None;
    }
    Some(String::from_utf8(made.stdout).expect("a path").trim_end().into())
}
