//! Checks without a Docker engine that the image's build has every file that it reads.
//!
//! The test follows the first stage of the Dockerfile in a directory: it copies what `.dockerignore` lets
//! through, and runs the build's commands with `cargo metadata` in place of `cargo build`. Which files a
//! crate reads is taken from the lists that the compiler wrote when it built the server for this test.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use support::files::files;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Whether Docker gets this file. Knows only the form that our `.dockerignore` has: `*`, then exceptions.
fn is_in_context(file: &Path, ignore: &str) -> bool {
    let exceptions = ignore.strip_prefix("*\n").expect(".dockerignore begins with *");
    exceptions.lines().any(|line| {
        let path = line.strip_prefix('!').filter(|path| !path.contains(['*', '?', '[']));
        file.starts_with(Path::new(ROOT).join(path.expect("an exception without wildcards")))
    })
}

/// Does what `COPY SOURCE... DESTINATION` does.
fn copy(arguments: &str, stage: &Path) {
    let ignore = fs::read_to_string(Path::new(ROOT).join(".dockerignore")).unwrap();
    let (sources, destination) = arguments.rsplit_once(' ').unwrap();
    for source in sources.split(' ').map(|source| Path::new(ROOT).join(source)) {
        let mut found = if source.is_dir() { files(&source) } else { vec![source.clone()] };
        found.retain(|file| file.exists() && is_in_context(file, &ignore));
        assert!(!found.is_empty(), "COPY {arguments}: {} is missing or ignored", source.display());
        for file in found {
            let copy = match (source.is_dir(), destination.ends_with('/')) {
                (true, _) => stage.join(destination).join(file.strip_prefix(&source).unwrap()),
                (false, true) => stage.join(destination).join(file.file_name().unwrap()),
                (false, false) => stage.join(destination),
            };
            fs::create_dir_all(copy.parent().unwrap()).unwrap();
            fs::copy(file, copy).unwrap();
        }
    }
}

/// Runs a command that builds. Returns the first source file of each library, binary and build script of
/// ours, each with whether it is a library.
fn run(command: &str, stage: &Path) -> Vec<(PathBuf, bool)> {
    let metadata = r#"metadata --locked --offline --format-version 1 --filter-platform host-tuple"#;
    let script = format!(r#"cargo() {{ command '{}' {metadata}; }}; {command}"#, env!("CARGO"));
    let output = Command::new("sh").args(["-c", &script]).current_dir(stage).output().unwrap();
    assert!(output.status.success(), "RUN {command}: {}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let packages = metadata["packages"].as_array().unwrap().iter();
    let mut crates = Vec::new();
    for target in packages.flat_map(|package| package["targets"].as_array().unwrap()) {
        let source = target["src_path"].as_str().unwrap();
        let kind = target["kind"][0].as_str().unwrap();
        let Ok(source) = Path::new(source).strip_prefix(stage) else { continue };
        assert!(stage.join(source).exists(), "RUN {command}: {} is missing", source.display());
        if matches!(kind, "lib" | "bin" | "custom-build") && !source.starts_with("tests") {
            crates.push((source.to_owned(), kind == "lib"));
        }
    }
    crates
}

/// The files that the compiler read when it last built the crate that begins in `source`.
fn read_by(source: &Path, is_library: bool) -> Vec<PathBuf> {
    let profile = Path::new(env!("CARGO_BIN_EXE_fastpaca")).parent().unwrap();
    let entries = |dir: PathBuf| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let lists = entries(profile.join("build")).chain([profile.join("deps")]).flat_map(entries);
    let lists = lists.filter(|list| list.extension().is_some_and(|extension| extension == "d"));
    let builds = lists.filter_map(|list| {
        let text = fs::read_to_string(&list).ok()?;
        // Each file has a line of its own, as a rule without prerequisites. `.ci/check/tests` compiles with
        // Clippy.
        let read = text.lines().filter_map(|line| Some(PathBuf::from(line.strip_suffix(':')?)));
        let read = Vec::from_iter(read.filter(|file| !file.ends_with("clippy.toml")));
        // A library's tests read more, and make no `.rlib`.
        let is_ours = read.first()? == source && (!is_library || text.contains(".rlib: "));
        is_ours.then(|| (list.metadata().unwrap().modified().unwrap(), read))
    });
    builds.max().unwrap_or_else(|| panic!("{} was not built", source.display())).1
}

#[test]
fn the_dockerfile_copies_every_file_that_the_build_reads() {
    let dir = tempfile::tempdir().unwrap();
    let stage = dir.path().canonicalize().unwrap();
    let dockerfile = fs::read_to_string(Path::new(ROOT).join("docker/Dockerfile")).unwrap();
    let mut crates = Vec::new();
    for line in dockerfile.replace("\\\n", "").split("\nFROM ").nth(1).unwrap().lines() {
        match line.split_once(' ') {
            Some(("COPY", arguments)) => copy(arguments, &stage),
            Some(("RUN", command)) if command.contains("cargo build") => crates = run(command, &stage),
            _ => {}
        }
    }
    assert!(crates.contains(&("src/main.rs".into(), false)), "the first stage builds the server");

    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    for (source, is_library) in crates {
        for file in read_by(&source, is_library) {
            // Build scripts write the files in the target directory.
            let original = Path::new(ROOT).join(&file);
            let Some(file) = original.strip_prefix(ROOT).ok().filter(|_| !original.starts_with(target))
            else {
                continue;
            };
            let is_copied = fs::read(stage.join(file)).ok() == Some(fs::read(&original).unwrap());
            assert!(is_copied, "the Dockerfile or .dockerignore leaves out {}", file.display());
        }
    }
}
