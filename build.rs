//! Finds out which commit is built.

use std::env;
use std::path::Path;
use std::process::Command;

/// How much of a commit's hash is kept.
const COMMIT_DIGITS: usize = 12;

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let commit = given_commit().or_else(checked_out_commit).unwrap_or_else(|| "unknown".to_owned());
    // `cargo run` passes this variable on to the server, which rejects unknown names with FASTPACA_ in front.
    println!("cargo:rustc-env=BUILD_COMMIT={commit}");
}

/// The commit from `SOURCE_COMMIT`. Builds without a repository set it.
fn given_commit() -> Option<String> {
    println!("cargo:rerun-if-env-changed=SOURCE_COMMIT");
    shortened(&env::var("SOURCE_COMMIT").ok()?)
}

/// The commit that is checked out. Debug builds leave it out, because each commit would recompile the crate.
fn checked_out_commit() -> Option<String> {
    // Without this check, git would look for a repository in the directories above.
    if env::var("PROFILE").ok()? != "release" || !Path::new(".git").exists() {
        return None;
    }
    // `HEAD` changes with the branch, `logs/HEAD` with each commit. A missing file is left out, because Cargo
    // would rebuild every time.
    for name in ["HEAD", "logs/HEAD"] {
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo:rerun-if-changed={path}");
        }
    }
    shortened(&git(&["rev-parse", "HEAD"])?)
}

/// What git prints; `None` if it is not installed or fails.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn shortened(commit: &str) -> Option<String> {
    let digits: String = commit.trim().chars().take(COMMIT_DIGITS).collect();
    let is_hash = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash.then_some(digits)
}
