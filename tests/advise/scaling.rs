//! Checks the advice on scaling: its commands exist, its steps outlast an upgrade, and it allows for zones.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::Value;

use super::{advise, has, passes, printed};

/// The commands in backquotes in the steps.
fn commands() -> BTreeSet<String> {
    let rules: Value = serde_json::from_str(&printed(&["explain", "scaling", "--format", "json"])).unwrap();
    let mut commands = BTreeSet::new();
    for rule in rules.as_array().unwrap() {
        for way in ["compose", "systemd", "kubernetes", "helm"] {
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
                ["kubectl", verb @ "rollout", what, rest @ ..] if kubectl => {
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

/// An upgrade applies the file or the values, and so undoes whatever was changed only in the cluster.
#[test]
fn every_way_to_scale_applies_the_file_or_the_values() {
    for command in commands() {
        for change in ["kubectl scale", "kubectl set", "kubectl edit", "patch statefulset", "--set"] {
            assert!(!command.contains(change), "{command}");
        }
    }
    for steps in fastpaca::advise::scaling::ALL {
        assert!(steps.kubernetes.concat().contains("`kubectl apply -f kubernetes.yaml`"), "{steps:?}");
        assert!(steps.helm.concat().contains("--values values.yaml`"), "{steps:?}");
    }
}

#[test]
fn a_plan_with_zones_has_equal_zones_and_carries_its_peak_without_one() {
    let plan = |options: &[&str]| -> Value {
        serde_json::from_str(&printed(&[&["plan", "--format", "json"], options].concat())).unwrap()
    };
    assert_eq!(plan(&["--users", "10", "--zones"])["nodes"], 3);
    assert_eq!(advise(&["plan", "--zones", "--nodes", "1"]).status.code(), Some(2));

    assert_eq!(plan(&["--preset", "large", "--users", "400000"])["nodes"], 5);
    let zoned = plan(&["--preset", "large", "--users", "400000", "--zones"]);
    assert_eq!(zoned["nodes"], 6);
    let cores = |case: &str| zoned["node"][case]["token_cores"].as_f64().unwrap();
    assert!((cores("cpu_peak_one_lost") / cores("cpu_peak") - 6.0 / 4.0).abs() < 1e-6, "{zoned}");
}
