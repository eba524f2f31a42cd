//! Checks the architecture: which module may use which, which library is used where, and which code is pure.
//!
//! The tables below are its documentation. The tests read the sources as text, so they need no compiler: they
//! remove comments and literals, and look at paths that begin with `crate::` or with the name of a library.
//! This works because modules are always named from `crate::`, not from `super` above their own top-level
//! module.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// From top to bottom. A module may use modules in lower lines, and itself.
const LAYERS: &[&[&str]] = &[
    &["main"],
    &["cli"],
    &["backup"],
    &["client"],
    &["server", "advise"],
    &["api", "archive", "cluster"],
    &["shards"],
    &["raft"],
    &["store", "peer"],
    &["journal"],
    &["logging"],
    &["config", "metrics", "trace"],
    &["tls"],
    &["text"],
    &["formats", "tokens"],
    &["conversation"],
    // `testing` is for unit tests.
    &["files", "guarded_bytes", "listener", "testing", "workers"],
    &["clock", "platform", "progress", "version"],
];

/// Modules that are crates of their own, so that their manifests say what they may use.
const CRATES: &[&str] = &["conversation", "formats"];

/// Modules that may not use some of the modules below them.
const BLIND: &[(&str, &[&str])] = &[
    // The API uses `shards`, which hides the layers below it.
    ("api", &["raft", "store", "journal", "peer"]),
    // The journal stores bytes without knowing their meaning.
    ("journal", &["conversation", "formats", "tokens", "config"]),
];

/// The modules that may use a library. Libraries that are not listed may be used anywhere.
const LIBRARIES: &[(&str, &[&str])] = &[
    ("openraft", &["raft"]),
    ("sled", &["store"]),
    ("sqlx", &["archive"]),
    ("object_store", &["backup"]),
    ("axum", &["api"]),
    ("utoipa", &["api"]),
    ("clap", &["cli", "main"]),
    ("toml", &["config", "advise"]),
    ("tiktoken_rs", &["formats"]),
    // The API has gauges for its own state, such as open streams.
    ("prometheus", &["metrics", "api"]),
    ("tracing_subscriber", &["logging"]),
    ("libc", &["platform"]),
];

/// Code whose result depends only on its arguments, by directory and by the end of the file's path.
const PURE_DIRS: &[&str] = &["src/conversation", "src/formats", "src/advise"];
const PURE_FILES: &[&str] = &[
    "cluster/demotion/detector.rs",
    "cluster/demotion/mod.rs",
    "placement.rs",
    "plan.rs",
    "src/backup/continuous/prune.rs",
    "route.rs",
    "state.rs",
    "change.rs",
    "bootstrap/protocol.rs",
    "membership.rs",
];
/// Uses a hash set, but only for lookups, so the seed cannot change a result.
const NOT_CHECKED: &str = "src/formats/tokens/bpe/vocabulary.rs";
/// Names that pure code may not contain, because a clock, a random generator, the system or the seed of a
/// hash could change the result.
const IMPURE: &[&str] = &[
    "Instant",
    "SystemTime",
    "clock",
    "env",
    "fs",
    "net",
    "thread",
    "process",
    "io",
    "rand",
    "uuid",
    "tokio",
    "tracing",
    "HashMap",
    "HashSet",
    "RandomState",
    "println",
    "eprintln",
];

#[test]
fn dependencies_point_downwards() {
    let mut faults = Vec::new();
    for source in sources().into_iter().filter(|source| !CRATES.contains(&source.module.as_str())) {
        for used in paths_from(&source.words, "crate") {
            if !may_use(&source.module, &used) {
                faults.push(format!("{}: {} must not use {used}", source.path.display(), source.module));
            }
        }
    }
    assert!(faults.is_empty(), "against the layers:\n{}", faults.join("\n"));
}

#[test]
fn the_parts_of_the_api_form_no_import_circle() {
    // The parts are the files and folders directly in `src/api`.
    let mut imports = BTreeMap::<String, BTreeSet<String>>::new();
    for source in sources() {
        let Ok(path) = source.path.strip_prefix("src/api") else { continue };
        let path = path.to_string_lossy();
        let module = path.trim_end_matches("/mod.rs").trim_end_matches(".rs");
        let (part, _) = module.split_once('/').unwrap_or((module, ""));
        let used = imports.entry(part.to_owned()).or_default();
        used.extend(paths_from(&source.words, "api"));
        if module == part {
            used.extend(paths_from(&source.words, "super"));
        }
        used.remove(part);
    }
    assert!(imports["routes"].contains("handlers") && imports["scope"].contains("access"), "{imports:?}");
    // Remove the layers from the bottom up. A part that remains is in a circle, or imports one.
    while let Some((part, _)) =
        imports.iter().find(|(_, used)| !used.iter().any(|it| imports.contains_key(it)))
    {
        imports.remove(&part.clone());
    }
    assert!(imports.is_empty(), "there is a circle among these imports: {imports:?}");
}

#[test]
fn the_parts_of_conversation_form_no_import_circle() {
    let is_in_crate = |source: &Source| source.module == "conversation" && !is_test_file(&source.path);
    let (root, parts): (Vec<_>, Vec<_>) =
        sources().into_iter().filter(is_in_crate).partition(|source| source.path.ends_with("lib.rs"));
    let layers = layers_in(&root[0].text);
    let layer = |part: &str| layers.iter().position(|layer| layer.contains(&part));
    // `crate::Name` is an export of the root, and stands for the part that defines it.
    let exports = root[0].words.split(|word| word == "use").skip(1);
    let homes: BTreeMap<&String, &String> = exports
        .flat_map(|path| path.iter().filter(|name| layer(name).is_none()).map(|name| (name, &path[0])))
        .collect();
    let mut faults = Vec::new();
    for source in &parts {
        let path = source.path.strip_prefix("src/conversation").unwrap().to_string_lossy();
        let module = path.trim_end_matches("/mod.rs").trim_end_matches(".rs");
        let (part, _) = module.split_once('/').unwrap_or((module, ""));
        let mut names = paths_from(source.production(), "crate");
        if module == part {
            names.extend(paths_from(source.production(), "super"));
        }
        for name in &names {
            let used = homes.get(name).unwrap_or(&name).as_str();
            if used != part && layer(part).zip(layer(used)).is_none_or(|(from, to)| from >= to) {
                faults.push(format!("{path}: {part} must not use {name} of {used}"));
            }
        }
    }
    assert!(parts.len() > 50 && faults.is_empty(), "against the layers in lib.rs:\n{}", faults.join("\n"));
}

#[test]
fn the_parts_of_formats_use_no_higher_layer() {
    let text = fs::read_to_string("src/formats/lib.rs").expect("tests run in the root of the package");
    let layers = layers_in(&text);
    let layer = |part: &str| layers.iter().position(|layer| layer.contains(&part));
    let mut faults = Vec::new();
    for source in sources() {
        let Ok(path) = source.path.strip_prefix("src/formats") else { continue };
        let path = path.to_string_lossy();
        let Some((part, _)) = path.split_once('/') else {
            assert!(path == "lib.rs" || path == "build.rs", "{path} belongs in the folder of a part");
            continue;
        };
        let own = layer(part).unwrap_or_else(|| panic!("give {part} a layer in lib.rs"));
        for used in paths_from(source.production(), "crate") {
            if layer(&used).is_some_and(|used| used < own) {
                faults.push(format!("{path}: {part} must not use {used}"));
            }
        }
    }
    assert!(faults.is_empty(), "against the layers in lib.rs:\n{}", faults.join("\n"));
}

#[test]
fn every_module_has_its_layer() {
    let known: BTreeSet<&str> = LAYERS.iter().flat_map(|layer| layer.iter().copied()).collect();
    let modules = sources().into_iter().map(|source| source.module);
    let unknown: BTreeSet<String> = modules.filter(|m| m != "lib" && !known.contains(m.as_str())).collect();
    assert!(unknown.is_empty(), "give these a layer: {unknown:?}");
}

#[test]
fn the_crate_documents_these_layers() {
    let text = fs::read_to_string("src/lib.rs").expect("tests run in the root of the package");
    assert_eq!(layers_in(&text), LAYERS);
}

/// The layers that the documentation of a crate lists.
fn layers_in(text: &str) -> Vec<Vec<&str>> {
    let (_, rest) = text.split_once("//! ```text\n").expect("a block of layers");
    let (block, _) = rest.split_once("//! ```").expect("the block ends");
    block.lines().map(|line| line.trim_start_matches("//! ").split(", ").collect()).collect()
}

#[test]
fn libraries_stay_where_they_belong() {
    let mut faults = Vec::new();
    for source in sources() {
        for (library, homes) in LIBRARIES {
            if source.names_library(library) && !homes.contains(&source.module.as_str()) {
                faults.push(format!("{} names {library}, which belongs to {homes:?}", source.path.display()));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn the_environment_is_read_in_the_configuration_only() {
    let reads = |source: &Source| {
        source.production().windows(3).any(|w| w[0] == "env" && w[1] == "::" && w[2].starts_with("var"))
    };
    let readers: BTreeSet<String> = sources().into_iter().filter(reads).map(|s| s.module).collect();
    assert_eq!(readers, BTreeSet::from(["config".to_owned()]));
}

#[test]
fn only_the_platform_module_knows_the_operating_system() {
    // `fsync` and `fdatasync` are not durable on macOS.
    const MARKS: [&str; 5] = ["target_os", "\"/proc/", "\"/sys/", "fs::fsync", "fs::fdatasync"];
    let knows = |source: &Source| {
        // A condition for the unit tests stands before `#[cfg(test)]`, in the same paragraph.
        let mut code =
            source.text.split("\n\n").take_while(|part| !part.contains("#[cfg(test)]\nmod tests {"));
        code.any(|part| MARKS.iter().any(|mark| part.contains(mark)))
    };
    let modules: BTreeSet<String> = sources().into_iter().filter(knows).map(|s| s.module).collect();
    // `main` chooses the allocator.
    assert_eq!(modules, BTreeSet::from(["main", "platform"].map(str::to_owned)));
}

#[test]
fn pure_code_names_nothing_impure() {
    let mut faults = Vec::new();
    let mut pure = 0;
    for source in sources().iter().filter(|source| source.is_pure()) {
        pure += 1;
        // The macro `env!(..)` is evaluated by the compiler.
        let is_impure = |pair: &&[String]| IMPURE.contains(&pair[0].as_str()) && *pair != ["env", "("];
        for pair in source.production().windows(2).filter(is_impure) {
            faults.push(format!("{} names {}", source.path.display(), pair[0]));
        }
    }
    assert!(pure > 10, "the pure core was looked for in the wrong directory");
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn every_file_says_what_it_is() {
    let silent = |source: &Source| !source.text.starts_with("//! ") && !is_test_file(&source.path);
    let silent: Vec<PathBuf> = sources().into_iter().filter(silent).map(|source| source.path).collect();
    assert!(silent.is_empty(), "these do not open with `//!`: {silent:?}");
}

#[test]
fn the_reader_of_sources_finds_what_it_should() {
    let source = Source::new(
        PathBuf::from("src/store/a.rs"),
        r##"// use crate::api;
        use crate::{config::Config, journal::{Frame, crate_like}, self as x};
        use openraft::Raft; /* crate::shards */ const A: &str = "crate::raft"; const B: &str = r#"crate::cli"#;
        fn f<'a>(c: char) -> crate::metrics::M<'a> { if c == '"' { sled_like::x() } }
        #[cfg(test)]
        mod tests { use std::env; }"##
            .to_owned(),
    );
    assert_eq!(source.module, "store");
    assert_eq!(
        paths_from(&source.words, "crate"),
        BTreeSet::from(["config", "journal", "metrics"].map(str::to_owned))
    );
    assert!(source.names_library("openraft") && !source.names_library("sled"));
    assert!(!source.production().contains(&"env".to_owned()));
    assert!(!may_use("store", "shards") && may_use("store", "journal") && !may_use("journal", "tokens"));
}

fn may_use(module: &str, used: &str) -> bool {
    let layer = |name: &str| LAYERS.iter().position(|layer| layer.contains(&name));
    let (Some(from), Some(to)) = (layer(module), layer(used)) else { return module == used };
    let blind = BLIND.iter().any(|(name, unseen)| *name == module && unseen.contains(&used));
    module == used || (from < to && !blind)
}

/// A file under `src`.
struct Source {
    path: PathBuf,
    /// The top-level module that the file belongs to.
    module: String,
    text: String,
    /// Identifiers, and the punctuation of paths and attributes. Comments and literals are left out.
    words: Vec<String>,
}

impl Source {
    fn new(path: PathBuf, text: String) -> Source {
        let top = path.components().nth(1).expect("src/...").as_os_str().to_string_lossy();
        let module = top.trim_end_matches(".rs").to_owned();
        let words = words(&text);
        Source { path, module, text, words }
    }

    fn names_library(&self, library: &str) -> bool {
        let begins = |at: usize| at == 0 || self.words[at - 1] != "::";
        let path = |at: usize| self.words.get(at + 1).is_some_and(|word| word == "::");
        (0..self.words.len()).any(|at| self.words[at] == library && begins(at) && path(at))
    }

    /// The words before the unit tests.
    fn production(&self) -> &[String] {
        const TESTS: [&str; 8] = ["#", "[", "cfg", "(", "test", ")", "]", "mod"];
        let tests = self.words.windows(TESTS.len()).position(|words| words == TESTS);
        match tests {
            _ if is_test_file(&self.path) => &[],
            Some(end) => &self.words[..end],
            None => &self.words,
        }
    }

    fn is_pure(&self) -> bool {
        let in_dir = PURE_DIRS.iter().any(|dir| self.path.starts_with(dir));
        let is_listed = in_dir || PURE_FILES.iter().any(|file| self.path.ends_with(file));
        is_listed && self.path != Path::new(NOT_CHECKED)
    }
}

/// The first segments of all paths that begin with `root::`, including those in `root::{a, b::c}`.
fn paths_from(words: &[String], root: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let starts = words.windows(3).enumerate().filter(|(_, w)| w[0] == root && w[1] == "::");
    for (at, path) in starts {
        if path[2] == "{" {
            found.extend(group_heads(&words[at + 3..]));
        } else {
            found.insert(path[2].clone());
        }
    }
    found.remove("self");
    found
}

/// The first name of each item in a group. `words` begins after the group's `{`.
fn group_heads(words: &[String]) -> Vec<String> {
    let mut depth = 1;
    let mut heads = Vec::new();
    let mut expect = true;
    for word in words {
        match word.as_str() {
            "{" => depth += 1,
            "}" if depth == 1 => break,
            "}" => depth -= 1,
            "," if depth == 1 => expect = true,
            name if expect && depth == 1 => {
                heads.push(name.to_owned());
                expect = false;
            }
            _ => {}
        }
    }
    heads
}

fn is_test_file(path: &Path) -> bool {
    let test = |part: &str| {
        let name = part.strip_suffix(".rs").unwrap_or(part);
        name == "tests" || name == "testing" || name.ends_with("_tests")
    };
    path.components().any(|part| test(&part.as_os_str().to_string_lossy()))
}

/// Splits a source into identifiers and the punctuation of paths, groups and attributes.
fn words(text: &str) -> Vec<String> {
    let chars: Vec<char> = text.chars().collect();
    let mut at = 0;
    let mut words = Vec::new();
    while at < chars.len() {
        let rest = &chars[at..];
        at += match rest {
            ['/', '/', ..] => until(rest, |r| r[0] == '\n'),
            ['/', '*', ..] => until(rest, |r| r.starts_with(&['*', '/'])) + 2,
            ['"', ..] => string_len(rest),
            ['\'', ..] => char_or_lifetime_len(rest),
            ['r', '"' | '#', ..] => raw_string_len(rest).unwrap_or(2),
            ['b', 'r', '"' | '#', ..] => 1,
            [':', ':', ..] => {
                words.push("::".to_owned());
                2
            }
            [first, ..] if is_word(*first) => {
                let len = until(rest, |r| !is_word(r[0]));
                words.push(rest[..len].iter().collect());
                len
            }
            [sign, ..] => {
                if "{},#[]()".contains(*sign) {
                    words.push(sign.to_string());
                }
                1
            }
            [] => break,
        };
    }
    words
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn until(rest: &[char], stop: impl Fn(&[char]) -> bool) -> usize {
    (0..rest.len()).find(|at| stop(&rest[*at..])).unwrap_or(rest.len())
}

fn string_len(rest: &[char]) -> usize {
    let mut at = 1;
    while at < rest.len() && rest[at] != '"' {
        at += if rest[at] == '\\' { 2 } else { 1 };
    }
    at + 1
}

/// `'a'`, `'\n'` and `'\u{1f}'` are literals; `'a` is a lifetime.
fn char_or_lifetime_len(rest: &[char]) -> usize {
    match rest {
        ['\'', '\\', _, tail @ ..] => 3 + until(tail, |r| r[0] == '\'') + 1,
        ['\'', _, '\'', ..] => 3,
        _ => 1,
    }
}

/// The length of `r"..."` or `r#"..."#`; `None` for raw identifiers.
fn raw_string_len(rest: &[char]) -> Option<usize> {
    let hashes = until(&rest[1..], |r| r[0] != '#');
    let open = 1 + hashes;
    (rest.get(open) == Some(&'"')).then(|| {
        let end: Vec<char> = std::iter::once('"').chain(std::iter::repeat_n('#', hashes)).collect();
        open + 1 + until(&rest[open + 1..], |r| r.starts_with(&end)) + end.len()
    })
}

fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut sources = Vec::new();
    let mut dirs = vec![root.join("src")];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).expect("the sources can be listed") {
            let path = entry.expect("the sources can be listed").path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|it| it == "rs") && !path.ends_with("build.rs") {
                let text = fs::read_to_string(&path).expect("a source is UTF-8 text");
                let path = path.strip_prefix(root).expect("below the root").to_owned();
                sources.push(Source::new(path, text));
            }
        }
    }
    assert!(sources.len() > 20, "the sources were looked for in the wrong directory");
    sources
}
