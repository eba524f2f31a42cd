//! Runs the installers in `.ci/install/`, for tests that need Python's or npm's packages, or a server.

use std::path::PathBuf;
use std::process::Command;

use crate::skip::skip;

/// The exit status of an installer when the machine lacks a program that it needs.
const UNAVAILABLE: i32 = 3;

/// A Python with the packages of `.ci/install/requirements.txt`. Without one, the test is skipped.
pub fn python() -> Option<PathBuf> {
    install("python-packages").map(PathBuf::from)
}

/// A `PATH` with Node and the tools of the TypeScript package. Without Node, the test is skipped.
pub fn path_with_node() -> Option<String> {
    install("npm-packages")
}

/// The program of SeaweedFS, an S3 server. Without micromamba, the test is skipped.
pub fn seaweedfs() -> Option<String> {
    install("seaweedfs")
}

fn install(installer: &str) -> Option<String> {
    let script = crate::repository().join(".ci/install").join(installer);
    let output = Command::new(script).output().expect("a script of the project");
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.code() == Some(UNAVAILABLE) {
        skip(errors.trim_end());
        return None;
    }
    assert!(output.status.success(), "{installer}: {errors}");
    Some(String::from_utf8(output.stdout).expect("a path").trim_end().into())
}
