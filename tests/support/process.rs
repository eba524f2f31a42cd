//! Starts, observes and stops the real server as a separate process.
//!
//! A [`Node`] is what stays across restarts: a directory with data and logs, and the settings. A [`Process`]
//! is one run of it. All functions wait for conditions, never for a fixed time. Their errors contain the end
//! of the server's log. They block the thread, but clients in other tasks continue.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Longest wait for a server to listen or to become ready, also if it rebuilds its index on a slow machine.
pub const START_MAX: Duration = Duration::from_secs(240);

/// Time between two checks of a condition.
const POLL: Duration = Duration::from_millis(5);
/// The same for a server that has been starting for long. It responds to each check, which delays its start.
const POLL_MAX: Duration = Duration::from_millis(50);

/// USER_HZ: the unit of `/proc/PID/stat`, the same on all supported architectures.
const TICKS_PER_SECOND: u64 = 100;

/// A server that can be started repeatedly with the same data.
#[derive(Clone, Debug)]
pub struct Node {
    /// The path of the server's program.
    server: String,
    data_dir: PathBuf,
    log_dir: PathBuf,
    env: Vec<(OsString, OsString)>,
    /// A program with arguments that starts the server. It must `exec` the server in its own process.
    program: Vec<String>,
    /// The address of the server, if it differs from the one that it logs.
    reached_at: Option<SocketAddr>,
}

impl Node {
    /// A node with its data in `dir/data` and one log for each start in `dir/logs`.
    pub fn in_dir(dir: &Path) -> Node {
        Node {
            server: server(),
            data_dir: dir.join("data"),
            log_dir: dir.join("logs"),
            env: Vec::new(),
            program: Vec::new(),
            reached_at: None,
        }
    }

    /// Runs another build of the server.
    pub fn with_server(mut self, server: &str) -> Node {
        server.clone_into(&mut self.server);
        self
    }

    /// Starts the server with this program. See [`Node::spawn_under`].
    pub fn with_program(mut self, program: Vec<String>) -> Node {
        self.program = program;
        self
    }

    /// Sets the address of a server that listens on all addresses of its own host.
    pub fn with_reached_at(mut self, address: SocketAddr) -> Node {
        self.reached_at = Some(address);
        self
    }

    pub fn with_env(mut self, name: &str, value: impl Into<OsString>) -> Node {
        self.env.push((name.into(), value.into()));
        self
    }

    pub fn without_env(mut self, name: &str) -> Node {
        self.env.retain(|(set, _)| set != name);
        self
    }

    pub fn with_data_dir(mut self, data_dir: &Path) -> Node {
        self.data_dir = data_dir.into();
        self
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Starts the server and waits until it is ready.
    pub fn start(&self) -> Result<Process, StartError> {
        let mut process = self.spawn()?;
        process.wait_ready(START_MAX)?;
        Ok(process)
    }

    /// Starts the server without waiting.
    pub fn spawn(&self) -> Result<Process, StartError> {
        self.spawn_under(&self.program)
    }

    /// Starts the server as the last argument of another program, which must `exec` it in its own process.
    pub fn spawn_under(&self, under: &[String]) -> Result<Process, StartError> {
        fs::create_dir_all(&self.log_dir)?;
        let (log_path, log) = create_next(&self.log_dir)?;
        let mut command = match under {
            [] => program(&self.server),
            [outer, arguments @ ..] => {
                let mut command = program(outer);
                command.args(arguments).arg(&self.server);
                command
            }
        };
        command.env("FASTPACA_DATA_DIR", &self.data_dir).env("FASTPACA_LISTEN", "127.0.0.1:0");
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        Ok(Process { child: command.spawn()?, log_path, address: None, reached_at: self.reached_at })
    }
}

/// The program that nodes run: `FASTPACA_TEST_SERVER`, or else the one that cargo has built.
pub fn server() -> String {
    std::env::var("FASTPACA_TEST_SERVER")
        .unwrap_or_else(|_| crate::profile_dir().join("fastpaca").display().to_string())
}

/// A command without the variables that control the tests, because fastpaca would reject them as unknown
/// settings.
pub fn program(path: &str) -> Command {
    let mut command = Command::new(path);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("FASTPACA_")) {
        command.env_remove(name);
    }
    command
}

/// Creates the first of `1.log`, `2.log`, ... that does not exist yet.
fn create_next(dir: &Path) -> io::Result<(PathBuf, File)> {
    let mut number = 1;
    loop {
        let path = dir.join(format!("{number}.log"));
        match OpenOptions::new().append(true).create_new(true).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            opened => return opened.map(|file| (path, file)),
        }
    }
}

/// Why a server did not start.
#[derive(Debug)]
pub enum StartError {
    Io(io::Error),
    /// It has ended. With the end of its log.
    Exited(ExitStatus, String),
    /// It is still running, but a condition was not reached in time. With the condition and the end of its
    /// log.
    TimedOut(&'static str, String),
}

impl From<io::Error> for StartError {
    fn from(error: io::Error) -> StartError {
        StartError::Io(error)
    }
}

impl std::fmt::Display for StartError {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        match self {
            StartError::Io(error) => write!(f, "the server did not start: {error}"),
            StartError::Exited(status, log) => {
                write!(f, "the server ended with {status}; its log ends:\n{log}")
            }
            StartError::TimedOut(what, log) => {
                write!(f, "the server is not {what} in time; its log ends:\n{log}")
            }
        }
    }
}

impl std::error::Error for StartError {}

/// A run of a server. Dropping the value kills it with SIGKILL.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log_path: PathBuf,
    address: Option<SocketAddr>,
    reached_at: Option<SocketAddr>,
}

impl Process {
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The address of the server. Panics before [`Process::wait_listening`] has returned.
    pub fn address(&self) -> SocketAddr {
        self.address.expect("wait_listening has returned")
    }

    /// The URL of `path`, which begins with a slash.
    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address())
    }

    /// Waits for the log line with event `listening`, which has the address.
    pub fn wait_listening(&mut self, limit: Duration) -> Result<SocketAddr, StartError> {
        let begin = Instant::now();
        while self.address.is_none() {
            let said = self.log_records().iter().find_map(listening_address);
            self.address = said.map(|said| self.reached_at.unwrap_or(said));
            if self.address.is_none() {
                self.still_starting(begin, limit, "listening")?;
            }
        }
        Ok(self.address())
    }

    /// Waits until `/health/ready` returns 200.
    pub fn wait_ready(&mut self, limit: Duration) -> Result<(), StartError> {
        let begin = Instant::now();
        self.wait_listening(limit)?;
        while self.probe("/health/ready") != Some(200) {
            self.still_starting(begin, limit, "ready")?;
        }
        Ok(())
    }

    /// Pauses until the next check of a start that began at `begin`, for a fiftieth of the time since then.
    /// It is an error if the server has ended, or if `limit` is over.
    fn still_starting(
        &mut self,
        begin: Instant,
        limit: Duration,
        awaited: &'static str,
    ) -> Result<(), StartError> {
        if let Some(status) = self.child.try_wait()? {
            return Err(StartError::Exited(status, self.log_end()));
        }
        if begin.elapsed() > limit {
            return Err(StartError::TimedOut(awaited, self.log_end()));
        }
        std::thread::sleep((begin.elapsed() / 50).clamp(POLL, POLL_MAX));
        Ok(())
    }

    /// The status of a `GET`; `None` if there is no response.
    pub fn probe(&self, path: &str) -> Option<u16> {
        probe(self.address?, path).ok()
    }

    /// All log lines so far that are JSON.
    pub fn log_records(&self) -> Vec<serde_json::Value> {
        self.log().lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    pub fn log(&self) -> String {
        let bytes = fs::read(&self.log_path).expect("the log was created with the process");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The last lines of the log, for error messages.
    pub fn log_end(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }

    /// Ends the process with SIGKILL and waits for it.
    pub fn kill(&mut self) -> ExitStatus {
        // An error means that the process has already ended.
        self.child.kill().ok();
        self.child.wait().expect("a child can be waited for")
    }

    /// Sends SIGTERM, which starts a graceful shutdown. See [`Process::wait_exit`].
    pub fn terminate(&self) {
        self.signal(rustix::process::Signal::TERM);
    }

    /// Stops the server gracefully and waits until it has ended, which must be with success.
    #[track_caller]
    pub fn stop(&mut self) {
        self.terminate();
        let status = self.wait_exit(START_MAX);
        let has_ended_well = status.is_some_and(|status| status.success());
        assert!(has_ended_well, "it ended with {status:?}; its log ends:\n{}", self.log_end());
    }

    /// Stops the process with SIGSTOP: connections stay open without responses. SIGKILL still works.
    pub fn pause(&self) {
        self.signal(rustix::process::Signal::STOP);
    }

    /// Continues the process with SIGCONT.
    pub fn resume(&self) {
        self.signal(rustix::process::Signal::CONT);
    }

    pub fn signal(&self, signal: rustix::process::Signal) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, signal).expect("an unwaited child can be signalled");
    }

    /// Waits for the end of the process; `None` if it is still running after `limit`.
    pub fn wait_exit(&mut self, limit: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + limit;
        loop {
            let status = self.child.try_wait().expect("a child can be waited for");
            if status.is_some() || Instant::now() > deadline {
                return status;
            }
            std::thread::sleep(POLL);
        }
    }

    pub fn is_running(&mut self) -> bool {
        self.wait_exit(Duration::ZERO).is_none()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // To a failing test, a server that has crashed looks like a closed connection.
        if std::thread::panicking()
            && let Ok(Some(status)) = self.child.try_wait()
            && self.log_path.exists()
        {
            eprintln!("server {} had ended with {status}; its log ends:\n{}", self.pid(), self.log_end());
        }
        self.kill();
    }
}

/// The address in a log record with event `listening`. Some log formats nest their fields.
fn listening_address(record: &serde_json::Value) -> Option<SocketAddr> {
    let fields = if record["event"].is_string() { record } else { &record["fields"] };
    match fields["event"].as_str() {
        Some("listening") => fields["address"].as_str()?.parse().ok(),
        _ => None,
    }
}

/// The status of a `GET`.
pub fn probe(address: SocketAddr, path: &str) -> io::Result<u16> {
    get(address, path, Duration::from_secs(2)).map(|(status, _)| status)
}

/// The status and the body of a `GET` on a new connection. It is an error if no bytes arrive for `limit`.
pub fn get(address: SocketAddr, path: &str, limit: Duration) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect_timeout(&address, limit)?;
    stream.set_read_timeout(Some(limit))?;
    write!(stream, "GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::InvalidData)?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    Ok((status.ok_or(io::ErrorKind::InvalidData)?, body.to_owned()))
}

/// The CPU time of a process, in user mode and in the kernel.
pub fn cpu_time(pid: u32) -> io::Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The command's name is in brackets and may contain spaces. utime and stime are the 12th and 13th field
    // after it.
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let ticks = after_name
        .split_whitespace()
        .skip(11)
        .take(2)
        .filter_map(|field| field.parse::<u64>().ok())
        .sum::<u64>();
    Ok(Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND))
}

/// The current resident memory of a process.
pub fn resident_bytes(pid: u32) -> io::Result<u64> {
    status_bytes(pid, "VmRSS:")
}

/// The highest resident memory of a process.
pub fn peak_resident_bytes(pid: u32) -> io::Result<u64> {
    status_bytes(pid, "VmHWM:")
}

fn status_bytes(pid: u32, field: &str) -> io::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kilobytes = status
        .lines()
        .find_map(|line| line.strip_prefix(field)?.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kilobytes.map(|kilobytes| kilobytes << 10).ok_or(io::ErrorKind::InvalidData.into())
}
