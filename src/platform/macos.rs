//! macOS: the functions of `linux.rs`, which documents them.
//!
//! macOS cannot pin threads, and has no control groups and no way to forbid new privileges. The use of the
//! machine's CPU and disks is not read. The tests on Linux run this file too, with a table in place of
//! `sysctl`.

use std::ffi::{CStr, c_int};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::time::Duration;

#[cfg(not(target_os = "macos"))]
use self::tests::sysctl;
use super::{Cpu, Memory};

/// From `netinet/tcp.h`: the seconds after which the system stops retransmitting and drops the connection.
const TCP_RXT_CONNDROPTIME: c_int = 0x80;

pub(crate) fn boot_id() -> Option<String> {
    text(c"kern.bootsessionuuid")
}

pub(crate) fn has_container_root() -> bool {
    false
}

pub(crate) fn is_linuxkit() -> bool {
    false
}

pub(crate) fn thread_cores() -> Option<Vec<usize>> {
    None
}

pub(crate) fn set_thread_cores(_: &[usize]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn set_unacknowledged_max(socket: impl AsFd, limit: Duration) -> io::Result<()> {
    set_tcp_option(socket, TCP_RXT_CONNDROPTIME, limit.as_secs() as c_int)
}

pub(crate) fn forbid_new_privileges() -> io::Result<()> {
    Ok(())
}

/// Unsupported, because `F_NOCACHE` would still serve the pages that are cached.
pub(crate) fn bypass_cache(_: impl AsFd, _: bool) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The limit that the kernel enforces. The hard limit is usually infinite, which setrlimit(2) may reject as a
/// soft limit.
pub(super) fn open_files_max() -> Option<u64> {
    number(c"kern.maxfilesperproc")
}

#[cfg(target_os = "macos")]
pub(crate) fn usage() -> Option<super::Usage> {
    let task = process_info()?.ptinfo;
    Some(super::Usage { resident_bytes: task.pti_resident_size as f64, threads: task.pti_threadnum.into() })
}

#[cfg(target_os = "macos")]
pub(crate) fn start_time() -> Option<f64> {
    Some(process_info()?.pbsd.pbi_start_tvsec as f64)
}

pub(crate) fn written_bytes() -> Option<f64> {
    None
}

pub(crate) fn memory() -> Option<Memory> {
    let total_bytes = number(c"hw.memsize")? as f64;
    let available_percent = number(c"kern.memorystatus_level")? as f64;
    Some(Memory { total_bytes, available_bytes: total_bytes * available_percent / 100.0 })
}

pub(crate) fn memory_limit() -> Option<f64> {
    None
}

pub(crate) fn cpu() -> Option<Cpu> {
    None
}

pub(crate) fn cpu_model() -> Option<String> {
    text(c"machdep.cpu.brand_string")
}

pub(crate) fn quota_periods() -> Option<(f64, f64)> {
    None
}

pub(crate) fn disk_use(_: &Path) -> Option<(f64, f64)> {
    None
}

fn text(name: &CStr) -> Option<String> {
    let bytes = sysctl(name)?;
    let text = CStr::from_bytes_until_nul(&bytes).ok()?.to_str().ok()?;
    (!text.is_empty()).then(|| text.to_owned())
}

/// Reads a sysctl value that is an integer of 32 or 64 bits.
fn number(name: &CStr) -> Option<u64> {
    let bytes = sysctl(name)?;
    let short = bytes[..].try_into().map(|bytes| u32::from_ne_bytes(bytes).into());
    short.or_else(|_| bytes[..].try_into().map(u64::from_ne_bytes)).ok()
}

#[cfg(target_os = "macos")]
#[expect(unsafe_code, reason = "the kernel writes at most `len` bytes, and the buffer has as many")]
fn sysctl(name: &CStr) -> Option<Vec<u8>> {
    let mut value = [0_u8; 256];
    let mut len = value.len();
    let no_new_value = std::ptr::null_mut();
    let status =
        unsafe { libc::sysctlbyname(name.as_ptr(), value.as_mut_ptr().cast(), &mut len, no_new_value, 0) };
    (status == 0).then(|| value[..len].to_vec())
}

#[cfg(target_os = "macos")]
#[expect(unsafe_code, reason = "the structure has only integers, and the kernel writes at most its size")]
fn process_info() -> Option<libc::proc_taskallinfo> {
    let pid = std::process::id() as c_int;
    let size = size_of::<libc::proc_taskallinfo>() as c_int;
    let mut info: libc::proc_taskallinfo = unsafe { std::mem::zeroed() };
    let written =
        unsafe { libc::proc_pidinfo(pid, libc::PROC_PIDTASKALLINFO, 0, (&raw mut info).cast(), size) };
    (written == size).then_some(info)
}

#[expect(unsafe_code, reason = "the socket is open, and the kernel reads only the integer")]
fn set_tcp_option(socket: impl AsFd, option: c_int, value: c_int) -> io::Result<()> {
    let fd = socket.as_fd().as_raw_fd();
    let size = size_of::<c_int>() as libc::socklen_t;
    match unsafe { libc::setsockopt(fd, libc::IPPROTO_TCP, option, (&raw const value).cast(), size) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// Values with the types that the kernel of macOS declares.
    #[cfg(not(target_os = "macos"))]
    pub(super) fn sysctl(name: &CStr) -> Option<Vec<u8>> {
        Some(match name.to_bytes() {
            b"kern.bootsessionuuid" => b"0B5E7C1A-3F44-4D0E-9A61-7C2D8E5F1B90\0".into(),
            b"machdep.cpu.brand_string" => b"Apple M2\0".into(),
            b"kern.maxfilesperproc" => 61_440_i32.to_ne_bytes().into(),
            b"kern.memorystatus_level" => 25_i32.to_ne_bytes().into(),
            b"hw.memsize" => (16_u64 << 30).to_ne_bytes().into(),
            _ => return None,
        })
    }

    #[cfg(not(target_os = "macos"))]
    #[test]
    fn values_of_the_kernel_are_decoded() {
        assert_eq!(boot_id().unwrap(), "0B5E7C1A-3F44-4D0E-9A61-7C2D8E5F1B90");
        assert_eq!((cpu_model().unwrap().as_str(), open_files_max()), ("Apple M2", Some(61_440)));
        let gib = f64::from(1 << 30);
        assert_eq!(memory(), Some(Memory { total_bytes: 16.0 * gib, available_bytes: 4.0 * gib }));
        assert_eq!((number(c"kern.bootsessionuuid"), text(c"kern.unknown")), (None, None));
    }

    #[test]
    fn an_option_is_set_or_rejected() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        set_tcp_option(&socket, libc::TCP_NODELAY, 1).unwrap();
        assert!(socket.nodelay().unwrap());
        let known = set_unacknowledged_max(&socket, Duration::from_secs(60)).is_ok();
        assert_eq!(known, cfg!(target_os = "macos"));
    }
}
