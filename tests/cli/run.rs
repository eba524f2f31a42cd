//! Runs the binary and checks the result.

use std::ffi::OsStr;
use std::io::Write;
use std::process::{Command, Output, Stdio};

use support::process::{Process, program};

/// A command that is ready to start.
pub(crate) fn command<A: AsRef<OsStr>>(arguments: &[A]) -> Command {
    let mut command = program(env!("CARGO_BIN_EXE_fastpaca"));
    command.args(arguments).stdin(Stdio::null());
    command
}

/// Like [`command`], with this server's URL.
pub(crate) fn asking<A: AsRef<OsStr>>(server: &Process, arguments: &[A]) -> Command {
    let mut command = command(arguments);
    command.env("FASTPACA_URL", server.url(""));
    command
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
pub(crate) fn succeeds(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{command:?}: {}", text(&output.stderr));
    text(&output.stdout)
}

/// Runs a command that must fail with this exit code, and returns its error line.
#[track_caller]
pub(crate) fn fails(command: &mut Command, code: i32) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    let said = text(&stderr);
    assert_eq!((status.code(), text(&stdout)), (Some(code), String::new()), "{command:?}: {said}");
    assert!(said.starts_with("fastpaca: ") && said.lines().count() == 1, "{said}");
    said
}

/// Runs a command with this input.
pub(crate) fn given(mut command: Command, input: &[u8]) -> Output {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = child.spawn().unwrap();
    // The command may end without reading all of its input.
    let _ = child.stdin.take().unwrap().write_all(input);
    child.wait_with_output().unwrap()
}

/// Runs a command with this input, which must succeed, and returns its output.
#[track_caller]
pub(crate) fn fed(command: Command, input: impl AsRef<[u8]>) -> String {
    let called = format!("{command:?}");
    let output = given(command, input.as_ref());
    assert_eq!(output.status.code(), Some(0), "{called}: {}", text(&output.stderr));
    text(&output.stdout)
}

#[track_caller]
pub(crate) fn json_of(text: &str) -> serde_json::Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}
