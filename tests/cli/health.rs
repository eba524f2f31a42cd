//! `fastpaca health` as a container's health check runs it.

use support::faults::{can_change_boot, under_mounts};
use support::ports::free_port;
use support::process::START_MAX;
use support::{small_node, test_dir};

use crate::run::{asking, command, fails, succeeds};

#[test]
fn health_is_told_by_the_exit_code() {
    let dir = test_dir();
    let mut server = small_node(&dir).with_env("FASTPACA_API_KEY", "secret").start().unwrap();
    assert_eq!(succeeds(&mut asking(&server, &["health"])), "ok\n");
    assert_eq!(succeeds(&mut asking(&server, &["health", "--live"])), "ok\n");
    // Without a URL, the command uses the listen address from the server's settings.
    let own = server.address().to_string();
    assert_eq!(succeeds(command(&["health"]).env("FASTPACA_LISTEN", &own)), "ok\n");

    server.kill();
    assert!(fails(&mut asking(&server, &["health"]), 1).contains("cannot be reached"));
    assert!(
        fails(&mut command(&["health", "--url", "here"]), 2)
            .contains("--url: \"here\" is no http://HOST:PORT")
    );
    assert!(fails(command(&["health"]).env("FASTPACA_URL", "here"), 2).contains("FASTPACA_URL"));
}

#[test]
fn a_node_listens_on_the_port_given_and_shows_an_address_that_works() {
    let dir = test_dir();
    let port = free_port().to_string();
    let serve = format!(r#"exec "$0" serve --port {port}"#);
    let node = small_node(&dir).with_program(["sh", "-c", &serve].map(str::to_owned).into());
    let address = format!("127.0.0.1:{port}");
    let server = node
        .with_env("FASTPACA_LISTEN", "0.0.0.0:0")
        .with_env("FASTPACA_API_KEY", "secret")
        .with_reached_at(address.parse().unwrap())
        .start()
        .unwrap();
    let status = succeeds(asking(&server, &["cluster", "status"]).env("FASTPACA_API_KEY", "secret"));
    assert!(status.trim_end().ends_with(&format!("  {address}")), "{status}");
}

/// It serves reads, so it must not be restarted, nor cut off from clients.
#[test]
fn a_node_with_a_full_disk_is_healthy_and_says_so() {
    let dir = test_dir();
    let mut first = small_node(&dir).start().unwrap();
    first.stop();
    // More than the disk has free.
    let full = small_node(&dir).with_env("FASTPACA_DISK_RESERVE_BYTES", "1TiB").start().unwrap();
    let said = succeeds(&mut asking(&full, &["health"]));
    assert!(said.starts_with("degraded: no disk space is left for appends"), "{said}");
}

#[test]
fn a_node_that_waits_for_others_is_live_but_not_ready() {
    let dir = test_dir();
    let alone = small_node(&dir).with_env("FASTPACA_CLUSTER_SEED", "127.0.0.1:1");
    let alone = alone.with_env("FASTPACA_CLUSTER_SECRET", "secret");
    let mut server = alone.spawn().unwrap();
    server.wait_listening(START_MAX).unwrap();
    assert_eq!(succeeds(&mut asking(&server, &["health", "--live"])), "ok\n");
    assert!(fails(&mut asking(&server, &["health"]), 1).contains("starting: "));
}

/// The node sees the files of a systemd unit with `MemoryMax`, under version 1 of control groups.
#[test]
fn a_node_with_too_little_memory_warns_and_is_healthy() {
    if !can_change_boot() {
        return;
    }
    for (limit_mib, warned_of) in [(256, Some(256)), (512, None)] {
        let unit = under_mounts(&format!(
            "mount -t tmpfs tmpfs /sys/fs/cgroup && cd /sys/fs/cgroup && mkdir -p memory/unit \
             && echo {} >memory/unit/memory.limit_in_bytes \
             && echo 4:memory:/unit >own && mount --bind own /proc/$$/cgroup",
            limit_mib << 20
        ));
        let dir = test_dir();
        let server = small_node(&dir).with_program(unit).start().unwrap();
        assert_eq!(succeeds(&mut asking(&server, &["health"])), "ok\n");
        let warning = server.log_records().into_iter().find(|record| record["event"] == "memory_low");
        assert_eq!(warning.and_then(|warning| warning["memory_mib"].as_i64()), warned_of);
    }
}
