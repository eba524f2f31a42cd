//! Checks that every command and every option in the steps of scaling exists.

use std::process::Command;

use serde_json::Value;

use super::{has, passes, printed};

/// The commands in backquotes in the steps.
fn commands() -> Vec<String> {
    let rules: Value = serde_json::from_str(&printed(&["explain", "scaling", "--format", "json"])).unwrap();
    let mut commands = Vec::new();
    for rule in rules.as_array().unwrap() {
        for way in ["compose", "systemd", "kubernetes"] {
            let steps = rule["steps"][way].as_array().unwrap();
            assert!(!steps.is_empty(), "{}: {way}", rule["id"]);
            for step in steps {
                commands.extend(step.as_str().unwrap().split('`').skip(1).step_by(2).map(str::to_owned));
            }
        }
    }
    commands
}

/// Runs a command with `--help` instead of its arguments. It then prints its usage, or that it does not
/// exist.
fn exists(program: &str, words: &[&str]) {
    let name = |word: &&&str| !word.starts_with('-') && !word.contains(['/', '=', '{']);
    let subcommands: Vec<&str> = words.iter().take_while(name).copied().collect();
    let help = passes(Command::new(program).args(&subcommands).arg("--help"));
    for option in words.iter().filter(|word| word.starts_with("--") && **word != "--") {
        let option = option.split('=').next().unwrap();
        assert!(help.contains(option), "{program} {subcommands:?} has no {option}");
    }
}

#[test]
fn the_commands_of_the_steps_exist() {
    let compose = super::files::compose().is_some();
    let kubectl = has("kubectl");
    let mut seen = 0;
    for command in commands() {
        // A command that runs in a container is checked by itself.
        for command in command.split(" -- ") {
            let words: Vec<&str> = command.split_whitespace().collect();
            match words.as_slice() {
                ["fastpaca", "cluster", verb, ..] => {
                    exists(env!("CARGO_BIN_EXE_fastpaca"), &["cluster", verb]);
                    seen += 1;
                }
                ["fastpaca", words @ ..] => exists(env!("CARGO_BIN_EXE_fastpaca"), words),
                ["kubectl", verb @ ("set" | "rollout"), what, rest @ ..] if kubectl => {
                    exists("kubectl", &[&[*verb, *what], &rest[1..]].concat());
                }
                ["kubectl", verb, rest @ ..] if kubectl => {
                    let options = rest.iter().filter(|word| word.starts_with("--")).copied();
                    exists("kubectl", &[*verb].into_iter().chain(options).collect::<Vec<_>>());
                }
                ["docker", "compose", verb, rest @ ..] if compose => {
                    let mut compose = super::files::compose().unwrap();
                    let help = passes(compose.args([*verb, "--help"]));
                    let options = rest.iter().take_while(|word| word.starts_with('-'));
                    assert!(options.into_iter().all(|option| help.contains(option)), "{command}");
                    if let Some(inner) = rest.iter().position(|word| *word == "fastpaca") {
                        let inner: Vec<&str> = rest[inner + 1..]
                            .iter()
                            .copied()
                            .filter(|word| !word.starts_with("fastpaca-"))
                            .collect();
                        exists(env!("CARGO_BIN_EXE_fastpaca"), &inner);
                    }
                }
                _ => {}
            }
        }
    }
    assert!(seen >= 5, "{:?}", commands());
}
