//! Injects faults from outside: system calls that fail or kill the process, by strace, and small disks, by
//! tmpfs.

use super::process::Process;
use super::skip::skip;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::time::Duration;

/// The system calls for faults, by their effect, with their names on all architectures.
pub mod calls {
    pub const SYNC: &str = "fdatasync,fsync";
    pub const WRITE: &str = "pwrite64,pwritev,pwritev2";
    pub const RENAME: &str = "?rename,?renameat,?renameat2";
    pub const UNLINK: &str = "?unlink,?unlinkat";
}

/// Arguments for [`Node::spawn_under`](super::process::Node::spawn_under) that run the server with a fault in
/// these system calls. `fault` has the syntax of strace's `-e inject=`. The tracer detaches itself, so the
/// server remains a child of the test. A seccomp filter would be faster, but with it strace 6.1 ignores
/// `signal=` at all calls after the first.
pub fn strace(calls: &str, fault: &str) -> Vec<String> {
    let fixed = ["strace", "-D", "-f", "-qq", "-o", "/dev/null"];
    fixed.into_iter().map(String::from).chain(filters(calls, fault)).collect()
}

/// Like [`strace`], for a delay of these system calls. With the seccomp filter, other calls do not stop for
/// the tracer, which would slow the server down.
pub fn delayed(calls: &str, delay: Duration) -> Vec<String> {
    let mut program = strace(calls, &format!("delay_enter={}", delay.as_micros()));
    program.insert(1, "--seccomp-bpf".into());
    program
}

/// Traces only the calls with the fault, so that no others are printed.
fn filters(calls: &str, fault: &str) -> [String; 4] {
    ["-e".into(), format!("trace={calls}"), "-e".into(), format!("inject={calls}:{fault}")]
}

/// Whether strace is installed and allowed. If not, the test is skipped.
pub fn can_trace() -> bool {
    let [program, arguments @ ..] = &strace("getpid", "error=EIO")[..] else { return false };
    let traced = Command::new(program).args(arguments).arg("true").status();
    let can = traced.is_ok_and(|status| status.success());
    if !can {
        skip("Install strace, and allow it to trace.");
    }
    can
}

/// A fault in a running server. Dropping the value ends it.
pub struct Injected {
    strace: Child,
    /// Must stay open: strace prints a line for every new thread, and ends if it cannot write it.
    _said: BufReader<ChildStderr>,
}

impl Injected {
    /// Injects a fault into all threads. Each thread counts its own calls. Returns when all threads are
    /// traced, so the counts begin then.
    pub fn into(server: &Process, calls: &str, fault: &str) -> Injected {
        Injected::attach(&["-f", "-p", &server.pid().to_string()], calls, fault)
    }

    /// Makes every read of these files fail with `EIO`.
    pub fn unreadable(server: &Process, files: &[PathBuf]) -> Injected {
        let pid = server.pid().to_string();
        let mut to = vec!["-f", "-p", &pid];
        to.extend(files.iter().flat_map(|file| ["-P", file.to_str().expect("a test chooses its paths")]));
        Injected::attach(&to, "pread64", "error=EIO")
    }

    /// Injects a fault into the thread with this name.
    pub fn into_thread(server: &Process, thread: &str, calls: &str, fault: &str) -> Injected {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", server.pid())).expect("the server runs");
        let named = |task: &Path| {
            std::fs::read_to_string(task.join("comm")).is_ok_and(|name| name.trim_end() == thread)
        };
        let task =
            tasks.flatten().map(|task| task.path()).find(|task| named(task)).expect("a thread of that name");
        let id = task.file_name().expect("it was listed by name").to_string_lossy().into_owned();
        Injected::attach(&["-p", &id], calls, fault)
    }

    fn attach(to: &[&str], calls: &str, fault: &str) -> Injected {
        let mut strace = Command::new("strace");
        strace.args(["-o", "/dev/null"]).args(to).args(filters(calls, fault));
        let mut child = strace.stderr(Stdio::piped()).spawn().expect("strace was found before");
        let mut said = BufReader::new(child.stderr.take().expect("it was piped"));
        let attached = said.by_ref().lines().map_while(Result::ok).any(|line| line.contains("attached"));
        assert!(attached, "strace did not attach");
        Injected { strace: child, _said: said }
    }
}

impl Drop for Injected {
    fn drop(&mut self) {
        // strace exits when the server does.
        self.strace.kill().ok();
        self.strace.wait().ok();
    }
}

/// Arguments for [`Node::spawn_under`](super::process::Node::spawn_under) that make a server believe that the
/// machine was rebooted. The fake boot id is written to `dir`.
pub fn under_new_boot(dir: &Path) -> Vec<String> {
    let boot_id = dir.join("boot-id");
    std::fs::write(&boot_id, "another-boot").expect("a test writes to its own directory");
    under_mounts(&format!("mount --bind '{}' /proc/sys/kernel/random/boot_id", boot_id.display()))
}

/// Like [`under_new_boot`], but the server sees what this shell command mounts.
pub fn under_mounts(mount: &str) -> Vec<String> {
    let unshare = if rustix::process::geteuid().is_root() { "-m" } else { "-rm" };
    ["unshare", unshare, "sh", "-c", &format!("{mount} && exec \"$@\""), "sh"].map(String::from).into()
}

/// Whether [`under_new_boot`] works on this machine.
pub fn can_change_boot() -> bool {
    let [program, arguments @ ..] = &under_new_boot(&std::env::temp_dir())[..] else { return false };
    let can = Command::new(program).args(arguments).arg("true").status().is_ok_and(|status| status.success());
    if !can {
        skip("Allow mount namespaces.");
    }
    can
}

/// A file system with a fixed size. Dropping the value unmounts it.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// One in memory. Returns `None` and prints a line if mounting is not allowed.
    pub fn mount(at: &Path, bytes: u64) -> Option<SmallDisk> {
        Self::mounted(
            Command::new("mount").args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs"]),
            at,
        )
    }

    /// One in a new file, so that a test can change the disk below the page cache.
    pub fn of_image(image: &Path, at: &Path, bytes: u64) -> Option<SmallDisk> {
        std::fs::File::create(image).and_then(|file| file.set_len(bytes)).expect("an image can be made");
        if !Command::new("mkfs.ext4").arg("-q").arg(image).status().is_ok_and(|status| status.success()) {
            skip("Install e2fsprogs.");
            return None;
        }
        Self::mounted(Command::new("mount").args(["-o", "loop"]).arg(image), at)
    }

    fn mounted(mount: &mut Command, at: &Path) -> Option<SmallDisk> {
        std::fs::create_dir_all(at).expect("a mount point can be made");
        let mounted = mount.arg(at).status();
        if mounted.is_ok_and(|status| status.success()) {
            return Some(SmallDisk(at.into()));
        }
        skip("Run as root, to mount a small file system.");
        None
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Number of bytes that can still be written.
    pub fn free_bytes(&self) -> u64 {
        let stat = rustix::fs::statvfs(&self.0).expect("a mounted file system has statistics");
        stat.f_bavail * stat.f_frsize
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A lazy unmount, because a process that is just ending may still use it.
        Command::new("umount").arg("-l").arg(&self.0).status().ok();
    }
}
