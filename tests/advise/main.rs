//! Tests `fastpaca advise` as operators run it: its plans, its files, its alerts, and its checks of real
//! servers. Also tests the files in `docker/` that it generates, and the dashboard that goes with the alerts.
//!
//! `BLESS=1 cargo test --test advise` writes the golden outputs and the generated parts of the page.

#![allow(clippy::unwrap_used, clippy::print_stderr)] // Tests fail by panics and say on standard error what they did.

mod alerts;
mod calibration;
mod check;
mod dashboard;
mod examples;
mod files;
mod golden;
mod load;
mod mock;
mod prometheus;
mod proxy;
mod rejections;
mod samples;
mod scaling;
mod today;

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use support::process::program;
use support::skip::has;

/// Runs `fastpaca advise` without the variables that control the tests.
fn advise(arguments: &[&str]) -> Output {
    advise_with(arguments, &[])
}

fn advise_with(arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    let mut command = program(env!("CARGO_BIN_EXE_fastpaca"));
    command.arg("advise").args(arguments).envs(environment.iter().copied());
    command.output().unwrap()
}

/// What a successful run prints.
#[track_caller]
fn printed(arguments: &[&str]) -> String {
    let output = advise(arguments);
    assert_eq!(output.status.code(), Some(0), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// nginx with this configuration, and with all its files in `dir`: only root may create the default ones.
fn nginx(dir: &Path, config: &str) -> Command {
    let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let paths = kinds.map(|kind| format!("{kind}_temp_path {kind};")).concat();
    let config = config.replace("/var/log/nginx/", "");
    fs::write(dir.join("test.conf"), config.replace("http {", &format!("http {{ {paths}"))).unwrap();
    let mut nginx =
        Command::new(support::skip::find("nginx").expect("the test has checked that it is installed"));
    nginx.args(["-e", "stderr", "-c", "test.conf", "-p"]).arg(dir);
    nginx
}

/// Runs a tool that must succeed, and returns its output.
#[track_caller]
fn passes(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    assert!(output.status.success(), "{command:?}: {text}");
    text
}
