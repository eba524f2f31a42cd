//! Tests the files that `--write` writes with the programs that read them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use super::{advise, has, nginx, passes, printed};

/// Files for one node and for three, the latter with an archive, zones and backups.
pub(super) fn written(nodes: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let hosts = match nodes {
        "1" => "127.0.0.1",
        _ => "127.0.0.1,127.0.0.2,127.0.0.3",
    };
    let binary = env!("CARGO_BIN_EXE_fastpaca");
    let arguments =
        ["--nodes", nodes, "--hosts", hosts, "--binary", binary, "--image", "registry.example/fastpaca:1"];
    let path = dir.path().to_str().unwrap();
    let options: &[&str] = if nodes == "3" {
        &["--postgres", "true", "--tail-keep", "200", "--zones", "--backups", "s3://chats/main"]
    } else {
        &[]
    };
    let listed =
        printed(&[&["plan", "--preset", "1k-users", "--write", path], &arguments[..], options].concat());
    assert_eq!(listed.lines().count(), if nodes == "3" { 9 } else { 6 }, "{listed}");
    dir
}

fn each(check: impl Fn(&Path, &str)) {
    for nodes in ["1", "3"] {
        check(written(nodes).path(), nodes);
    }
}

#[test]
fn nothing_is_overwritten_and_secrets_are_kept() {
    let dir = written("3");
    let env = dir.path().join(".env");
    let before = fs::read_to_string(&env).unwrap();
    let value = |name: &str| before.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    let secrets = ["FASTPACA_API_KEY=", "FASTPACA_CLUSTER_SECRET="].map(value);
    let mut with_secrets = Vec::new();
    for entry in fs::read_dir(dir.path()).unwrap().map(Result::unwrap) {
        let text = fs::read_to_string(entry.path()).unwrap();
        if secrets.iter().any(|secret| text.contains(secret)) {
            let mode = entry.metadata().unwrap().permissions().mode() & 0o777;
            assert_eq!(mode, 0o600, "{}", entry.path().display());
            with_secrets.push(entry.file_name().into_string().unwrap());
        }
    }
    with_secrets.sort();
    assert_eq!(with_secrets, [".env", "backups.env", "kubernetes.yaml"]);
    let again = advise(&["plan", "--preset", "1k-users", "--write", dir.path().to_str().unwrap()]);
    assert_eq!(again.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&again.stderr).contains("nothing is overwritten"));
    assert_eq!(fs::read_to_string(&env).unwrap(), before);
    assert_ne!(
        before,
        fs::read_to_string(written("3").path().join(".env")).unwrap(),
        "every plan has secrets of its own"
    );
}

/// The server accepts every setting.
#[test]
fn the_settings_are_accepted() {
    each(|dir, nodes| {
        let text = fs::read_to_string(dir.join(".env")).unwrap();
        let settings: BTreeMap<&str, &str> = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(|line| line.split_once('=').unwrap())
            .collect();
        assert_eq!(settings.contains_key("FASTPACA_CLUSTER_SEED"), nodes == "3");
        let mut command = Command::new(env!("CARGO_BIN_EXE_fastpaca"));
        let shown = passes(command.arg("config").env_clear().envs(&settings));
        assert!(shown.contains("environment: FASTPACA_API_KEY"), "{shown}");
        let manifests = fs::read_to_string(dir.join("kubernetes.yaml")).unwrap();
        for (name, value) in [("FASTPACA_POSTGRES_URL", None), ("FASTPACA_TAIL_KEEP", Some("200"))] {
            assert_eq!(settings.contains_key(name), nodes == "3", "{name}");
            assert_eq!(manifests.contains(name), nodes == "3", "{name}");
            assert!(value.is_none() || nodes == "1" || settings.get(name).copied() == value, "{name}");
        }
    });
}

/// Compose as a plugin of Docker or, if that is not installed, as Debian's program.
pub(super) fn compose() -> Option<Command> {
    let plugin = Command::new("docker")
        .args(["compose", "version"])
        .output()
        .is_ok_and(|output| output.status.success());
    if plugin {
        let mut command = Command::new("docker");
        command.arg("compose");
        return Some(command);
    }
    has("docker-compose").then(|| Command::new("docker-compose"))
}

#[test]
fn compose_takes_the_file() {
    each(|dir, nodes| {
        let Some(mut command) = compose() else { return };
        let shown = passes(command.args(["-f", "compose.yaml", "config"]).current_dir(dir));
        assert!(
            shown.contains("registry.example/fastpaca:1") && shown.contains("FASTPACA_API_KEY"),
            "{shown}"
        );
        assert_eq!(shown.contains("fastpaca-3"), nodes == "3", "{shown}");
        assert_eq!(shown.contains("- s3://chats/main"), nodes == "3", "{shown}");
    });
}

#[test]
fn systemd_takes_the_unit() {
    if !has("systemd-analyze") {
        return;
    }
    each(|dir, nodes| {
        let mut command = Command::new("systemd-analyze");
        command.args(["verify", "--man=no"]).arg(dir.join("fastpaca.service"));
        if nodes == "3" {
            command.arg(dir.join("fastpaca-backups.service"));
        }
        let printed = passes(&mut command);
        let about_it: Vec<&str> = printed.lines().filter(|line| line.contains("fastpaca")).collect();
        assert!(about_it.is_empty(), "{about_it:?}");
    });
}

#[test]
fn nginx_takes_the_configuration() {
    if !has("nginx") {
        return;
    }
    each(|dir, _| {
        // Even a check binds the address, and only root may bind port 80.
        let config = fs::read_to_string(dir.join("nginx.conf")).unwrap();
        let config = config.replace("listen 80", &format!("listen unix:{}", dir.join("socket").display()));
        let printed = passes(nginx(dir, &config).args(["-t", "-q", "-g", "pid nginx.pid;"]));
        assert!(!printed.contains("[emerg]") && !printed.contains("[warn]"), "{printed}");
    });
}

#[test]
fn the_kernel_has_the_limits() {
    each(|dir, _| {
        let text = fs::read_to_string(dir.join("90-fastpaca.conf")).unwrap();
        let keys: Vec<&str> = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(|line| line.split_once(" = ").unwrap().0)
            .collect();
        assert!(keys.len() >= 3);
        for key in keys {
            let file = Path::new("/proc/sys").join(key.replace('.', "/"));
            assert!(file.exists(), "{key}");
        }
    });
}

/// Without a cluster, kubectl can only parse the objects. It does not check their fields.
#[test]
fn kubectl_reads_the_objects() {
    if !has("kubectl") {
        return;
    }
    each(|dir, nodes| {
        let mut command = Command::new("kubectl");
        let read = passes(
            command
                .args(["label", "--local", "-o", "yaml", "read=yes", "-f"])
                .arg(dir.join("kubernetes.yaml")),
        );
        let kinds: Vec<&str> = read
            .lines()
            .filter_map(|line| line.strip_prefix("kind: ").or(line.strip_prefix("  kind: ")))
            .collect();
        assert!(
            kinds.contains(&"StatefulSet") && kinds.contains(&"Secret") && kinds.contains(&"Service"),
            "{read}"
        );
        // A single node has these too, so that growing it cannot leave them out.
        assert!(kinds.contains(&"PodDisruptionBudget") && read.contains("podAntiAffinity"), "{read}");
        for of_zones in ["FASTPACA_ZONE", "DoNotSchedule"] {
            assert_eq!(read.contains(of_zones), nodes == "3", "{read}");
        }
    });
}

#[test]
fn only_a_bucket_is_accepted_for_backups() {
    let dir = tempfile::tempdir().unwrap();
    for destination in ["/var/backups", "s3://", "s3:///main", "https://chats", "s3://chats/\"main\""] {
        let output = advise(&["plan", "--write", dir.path().to_str().unwrap(), "--backups", destination]);
        assert_eq!(output.status.code(), Some(2), "{destination}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("s3://BUCKET/PREFIX"), "{destination}");
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}
