//! Postgres and PgBouncer for tests. Each test starts its own, on a free port, and ends it. Neither can run
//! as root, so another user runs them.

use super::ports::free_port;
use super::skip::{find, skip};
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// If root runs the test, Postgres runs as the user nobody.
const NOBODY: u32 = 65_534;
/// Longest wait for Postgres to respond, also after a crash on a slow machine.
const START_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

/// The role that the server uses, and its password.
pub const ROLE: &str = "fastpaca";
pub const PASSWORD: &str = "not-logged-anywhere";

/// A database cluster in its own directory.
#[derive(Debug)]
pub struct Postgres {
    dir: TempDir,
    bin: PathBuf,
    port: u16,
    settings: Vec<String>,
    process: Option<Child>,
}

impl Postgres {
    /// Starts Postgres with an empty database for [`ROLE`]. Returns `None` and prints a line if it is not
    /// installed.
    pub fn start() -> Option<Postgres> {
        // The data need not survive a power cut, only the end of the process.
        Postgres::start_with(&["fsync=off"])
    }

    pub fn start_with(settings: &[&str]) -> Option<Postgres> {
        let mut postgres = Postgres::initialised(settings)?;
        postgres.begin();
        Some(postgres)
    }

    /// Starts Postgres with TLS. The certificate and the key are PEM.
    pub fn start_secured(certificate: &str, key: &str) -> Option<Postgres> {
        let mut postgres = Postgres::initialised(&["fsync=off", "ssl=on"])?;
        for (name, pem) in [("data/server.crt", certificate), ("data/server.key", key)] {
            let path = postgres.path(name);
            fs::write(&path, pem).expect("the directory is writable");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("its owner may");
            give_to_nobody(&path);
        }
        postgres.begin();
        Some(postgres)
    }

    fn initialised(settings: &[&str]) -> Option<Postgres> {
        let Some(bin) = binaries() else {
            skip("Install PostgreSQL.");
            return None;
        };
        let dir = dir_of_nobody("postgres-");
        let settings = settings.iter().map(|setting| setting.to_string()).collect();
        let postgres = Postgres { dir, bin, port: free_port(), settings, process: None };
        // initdb takes a second, so it runs once, and each test unpacks the result.
        static TEMPLATE: OnceLock<Vec<u8>> = OnceLock::new();
        let template = TEMPLATE.get_or_init(|| template(&postgres.bin));
        fs::write(postgres.path("data.tar"), template).expect("the directory is writable");
        stdout_of(Command::new("tar").args(["-xf", "data.tar"]).current_dir(&postgres.dir));
        fs::remove_file(postgres.path("data.tar")).expect("it was just written");
        Some(postgres)
    }

    fn begin(&mut self) {
        self.run();
        self.admin(&format!("CREATE ROLE {ROLE} LOGIN PASSWORD '{PASSWORD}'"));
        self.admin(&format!("CREATE DATABASE archive OWNER {ROLE}"));
    }

    /// Moves a table to a new directory.
    pub fn move_table(&self, table: &str, to: &Path) {
        fs::create_dir(to).expect("the directory around it is writable");
        give_to_nobody(to);
        self.sql(&format!("CREATE TABLESPACE elsewhere LOCATION '{}'", to.display()));
        self.sql(&format!("ALTER TABLE {table} SET TABLESPACE elsewhere"));
    }

    /// Starts Postgres, which must not be running, and waits until it responds.
    pub fn run(&mut self) {
        let log = fs::File::options().append(true).create(true).open(self.path("log"));
        let log = log.expect("the directory is writable");
        let mut command = as_nobody(&self.bin.join("postgres"));
        command.arg("-D").arg(self.path("data"));
        command.args(["-c", "listen_addresses=127.0.0.1", "-c", &format!("port={}", self.port)]);
        command.arg("-c").arg(format!("unix_socket_directories={}", self.dir.path().display()));
        for setting in &self.settings {
            command.args(["-c", setting]);
        }
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a file")).stderr(log);
        self.process = Some(command.spawn().expect("postgres can be run"));
        let deadline = Instant::now() + START_MAX;
        while !succeeds(&mut self.psql(&self.admin_url("postgres"), "SELECT 1")) {
            let ended = self.process.as_mut().and_then(|process| process.try_wait().expect("a child"));
            let log = || fs::read_to_string(self.path("log")).unwrap_or_default();
            assert!(ended.is_none() && Instant::now() < deadline, "postgres does not respond:\n{}", log());
            std::thread::sleep(POLL);
        }
    }

    /// The value for FASTPACA_POSTGRES_URL.
    pub fn url(&self) -> String {
        url(self.port)
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// The superuser connects through the Unix socket, which needs no password.
    fn admin_url(&self, database: &str) -> String {
        format!("postgres:///{database}?user=admin&host={}&port={}", self.dir.path().display(), self.port)
    }

    /// Runs `psql` from the server's directory. The one in `PATH` is a Perl script, which is slow to start.
    fn psql(&self, url: &str, sql: &str) -> Command {
        let mut psql = Command::new(self.bin.join("psql"));
        psql.args([url, "-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-c", sql]);
        psql
    }

    #[track_caller]
    fn query(&self, database: &str, sql: &str) -> String {
        let rows = stdout_of(&mut self.psql(&self.admin_url(database), sql));
        String::from_utf8(rows).expect("psql writes UTF-8").trim_end().to_owned()
    }

    /// Runs SQL as superuser in the database `postgres`.
    #[track_caller]
    fn admin(&self, sql: &str) -> String {
        self.query("postgres", sql)
    }

    /// Runs SQL as superuser in the archive. Returns rows with `|` between columns.
    #[track_caller]
    pub fn sql(&self, sql: &str) -> String {
        self.query("archive", sql)
    }

    /// Closes every connection of the server, like a failover or an operator.
    pub fn disconnect(&self) {
        self.admin(&format!(
            "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = '{ROLE}'"
        ));
    }

    /// Ends all processes of Postgres with SIGKILL.
    pub fn kill(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        let children = children(process.id());
        // An error means that the process has already ended.
        process.kill().ok();
        for pid in &children {
            kill_process(*pid, Signal::KILL).ok();
        }
        process.wait().expect("a child can be waited for");
        while children.iter().any(|pid| Path::new(&format!("/proc/{}", pid.as_raw_nonzero())).exists()) {
            std::thread::sleep(POLL);
        }
        fs::remove_file(self.path("data/postmaster.pid")).ok();
    }

    /// Stops all processes of Postgres with SIGSTOP: connections stay open without responses.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
    }

    /// Continues all processes with SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        let Some(process) = &self.process else { return };
        kill_process(Pid::from_child(process), signal).expect("an unwaited child can be signalled");
        for pid in children(process.id()) {
            kill_process(pid, signal).ok();
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.resume();
        self.kill();
    }
}

/// A PgBouncer in transaction mode for a [`Postgres`].
#[derive(Debug)]
pub struct PgBouncer {
    _dir: TempDir,
    port: u16,
    process: Child,
}

impl PgBouncer {
    /// Starts PgBouncer with only two connections, so that transactions share them.
    pub fn start(postgres: &Postgres) -> Option<PgBouncer> {
        let Some(program) = find("pgbouncer") else {
            skip("Install pgbouncer.");
            return None;
        };
        let dir = dir_of_nobody("pgbouncer-");
        let port = free_port();
        let path = |name: &str| dir.path().join(name);
        let config = format!(
            "[databases]\narchive = host=127.0.0.1 port={} dbname=archive\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nunix_socket_dir =\npool_mode = transaction\ndefault_pool_size = 2\n\
             auth_type = plain\nauth_file = {}\nlogfile = {}\n",
            postgres.port(),
            path("users").display(),
            path("log").display(),
        );
        fs::write(path("config"), config).expect("the directory is writable");
        fs::write(path("users"), format!("\"{ROLE}\" \"{PASSWORD}\"\n")).expect("the directory is writable");
        let process =
            as_nobody(&program).arg(path("config")).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let bouncer = PgBouncer { _dir: dir, port, process: process.expect("pgbouncer can be run") };
        let deadline = Instant::now() + START_MAX;
        while !succeeds(&mut postgres.psql(&bouncer.url(), "SELECT 1")) {
            assert!(Instant::now() < deadline, "pgbouncer does not respond");
            std::thread::sleep(POLL);
        }
        Some(bouncer)
    }

    pub fn url(&self) -> String {
        url(self.port)
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

fn url(port: u16) -> String {
    format!("postgres://{ROLE}:{PASSWORD}@127.0.0.1:{port}/archive")
}

/// A tar archive with a new database cluster in the directory `data`.
fn template(bin: &Path) -> Vec<u8> {
    let dir = dir_of_nobody("initdb-");
    let mut initdb = as_nobody(&bin.join("initdb"));
    initdb.args(["--username=admin", "--auth-local=trust", "--auth-host=scram-sha-256"]);
    stdout_of(initdb.args(["--encoding=UTF8", "--locale=C", "--no-sync", "data"]).current_dir(&dir));
    stdout_of(Command::new("tar").args(["-cf", "-", "data"]).current_dir(&dir))
}

fn succeeds(command: &mut Command) -> bool {
    command.output().expect("the program is installed").status.success()
}

#[track_caller]
fn stdout_of(command: &mut Command) -> Vec<u8> {
    let output = command.output().expect("the program is installed");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// The directory of the server: Debian's newest, which is not on the `PATH`, or else the one that is.
fn binaries() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let debian =
        versions.map(|version| version.path().join("bin")).filter(|bin| bin.join("postgres").exists());
    debian.max().or_else(|| Some(find("postgres")?.parent()?.to_owned()))
}

/// A directory outside of the build directory, which the user nobody may not be able to access.
fn dir_of_nobody(prefix: &str) -> TempDir {
    let dir = tempfile::Builder::new()
        .prefix(prefix)
        .tempdir()
        .expect("the system has a directory for such things");
    give_to_nobody(dir.path());
    dir
}

/// Changes the owner if root runs the test. Otherwise the same user runs the test and Postgres.
fn give_to_nobody(path: &Path) {
    if rustix::process::geteuid().is_root() {
        chown(path, Some(NOBODY), Some(NOBODY)).expect("root may give away");
    }
}

fn as_nobody(program: &Path) -> Command {
    if !rustix::process::geteuid().is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    let id = NOBODY.to_string();
    command.args(["--reuid", &id, "--regid", &id, "--clear-groups", "--"]).arg(program);
    command
}

fn children(parent: u32) -> Vec<Pid> {
    let processes = fs::read_dir("/proc").expect("proc is mounted").flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let is_child = |pid: &i32| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let after_name = stat.rsplit(')').next().unwrap_or_default().to_owned();
        after_name.split_whitespace().nth(1) == Some(parent.to_string().as_str())
    };
    pids.filter(is_child).filter_map(Pid::from_raw).collect()
}
