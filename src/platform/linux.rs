//! Linux: its own system calls, and what `/proc`, `/sys` and the control group report.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{OFlags, fcntl_setfl};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::{Cpu, Memory, Usage};

/// On every supported architecture, `/proc` reports times in ticks of 10 ms.
const TICKS_PER_SECOND: f64 = 100.0;
/// The unit of `/sys/dev/block/*/stat`, whatever the disk's own sectors are.
const SECTOR_BYTES: f64 = 512.0;

/// An ID that changes with every boot of the machine.
pub(crate) fn boot_id() -> Option<String> {
    Some(read("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// Whether the root file system is a container's. Docker and Podman leave a file there, and most other
/// engines use an overlay.
pub(crate) fn has_container_root() -> bool {
    const OVERLAYFS_SUPER_MAGIC: rustix::fs::FsWord = 0x794c_7630;
    ["/.dockerenv", "/run/.containerenv"].iter().any(|marker| Path::new(marker).exists())
        || rustix::fs::statfs("/").is_ok_and(|root| root.f_type == OVERLAYFS_SUPER_MAGIC)
}

/// Whether the kernel is that of Docker Desktop's virtual machine.
pub(crate) fn is_linuxkit() -> bool {
    read("/proc/sys/kernel/osrelease").is_some_and(|release| release.contains("linuxkit"))
}

/// The cores that the current thread may use. `None` on a machine with more cores than a `CpuSet` holds.
pub(crate) fn thread_cores() -> Option<Vec<usize>> {
    let cores = sched_getaffinity(None).ok()?;
    Some((0..CpuSet::MAX_CPU).filter(|&core| cores.is_set(core)).collect())
}

pub(crate) fn set_thread_cores(cores: &[usize]) -> io::Result<()> {
    let mut set = CpuSet::new();
    cores.iter().for_each(|&core| set.set(core));
    Ok(sched_setaffinity(None, &set)?)
}

/// Makes the system drop a TCP connection whose peer acknowledges nothing for this long.
pub(crate) fn set_unacknowledged_max(socket: impl AsFd, limit: Duration) -> io::Result<()> {
    Ok(rustix::net::sockopt::set_tcp_user_timeout(socket, limit.as_millis() as u32)?)
}

/// From now on, no program that this process executes gains privileges, even if it is set-user-ID.
pub(crate) fn forbid_new_privileges() -> io::Result<()> {
    Ok(rustix::thread::set_no_new_privs(true)?)
}

/// Turns direct IO for a file on or off. Direct reads bypass the page cache, and must be aligned.
pub(crate) fn bypass_cache(file: impl AsFd, is_on: bool) -> io::Result<()> {
    Ok(fcntl_setfl(file, if is_on { OFlags::DIRECT } else { OFlags::empty() })?)
}

/// The system's limit on a process's open files, if one applies in addition to the hard limit.
pub(super) fn open_files_max() -> Option<u64> {
    None
}

pub(crate) fn usage() -> Option<Usage> {
    let stat = read("/proc/self/stat")?;
    let resident_bytes = stat_field(&stat, 24)? * rustix::param::page_size() as f64;
    Some(Usage { resident_bytes, threads: stat_field(&stat, 20)? })
}

/// When this process started, in Unix time.
pub(crate) fn start_time() -> Option<f64> {
    let ticks = stat_field(&read("/proc/self/stat")?, 22)?;
    Some(named(&read("/proc/stat")?, "btime ")? + ticks / TICKS_PER_SECOND)
}

/// The bytes that this process has written to disks.
pub(crate) fn written_bytes() -> Option<f64> {
    named(&read("/proc/self/io")?, "write_bytes:")
}

pub(crate) fn memory() -> Option<Memory> {
    let meminfo = read("/proc/meminfo")?;
    let bytes = |name| Some(named(&meminfo, name)? * 1_024.0);
    Some(Memory { total_bytes: bytes("MemTotal:")?, available_bytes: bytes("MemAvailable:").unwrap_or(0.0) })
}

/// The smallest memory limit of this process's control groups, in bytes.
pub(crate) fn memory_limit() -> Option<f64> {
    let limits = group_files("memory.max", "memory", "memory.limit_in_bytes");
    limits.filter_map(|limit| limit.trim().parse().ok()).reduce(f64::min)
}

pub(crate) fn cpu() -> Option<Cpu> {
    parse_cpu(&read("/proc/stat")?)
}

/// The name of the processor. Most ARM machines report none.
pub(crate) fn cpu_model() -> Option<String> {
    let cpuinfo = read("/proc/cpuinfo")?;
    let (_, model) = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "))?;
    Some(model.trim().to_owned())
}

/// The number of periods with a CPU quota, and of those in which it was used up, from the nearest control
/// group that has a quota.
pub(crate) fn quota_periods() -> Option<(f64, f64)> {
    group_files("cpu.stat", "cpu", "cpu.stat").find_map(|stat| {
        let periods = named(&stat, "nr_periods").filter(|periods| *periods > 0.0)?;
        Some((periods, named(&stat, "nr_throttled")?))
    })
}

/// The bytes written to the whole disk that this directory is on, and the seconds that it was busy. `None` if
/// the kernel keeps no statistics, as for a network file system.
pub(crate) fn disk_use(directory: &Path) -> Option<(f64, f64)> {
    // The directory may not exist yet.
    let device = directory.ancestors().chain([Path::new(".")]).find_map(|dir| fs::metadata(dir).ok())?.dev();
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let device = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
    let whole = if device.join("partition").exists() { device.join("..") } else { device };
    parse_disk(&read(whole.join("stat"))?)
}

fn read(path: impl AsRef<Path>) -> Option<String> {
    fs::read_to_string(path).ok()
}

/// The contents of a file in this process's control group and in those above it, nearest first. Version 1 of
/// control groups has a hierarchy for each controller, and other names for some files.
fn group_files(name: &str, controller: &str, name_in_version_1: &str) -> impl Iterator<Item = String> {
    let groups = read("/proc/self/cgroup").unwrap_or_default();
    let version_2 = group_paths(&groups, "", name);
    let version_1 = group_paths(&groups, controller, name_in_version_1);
    version_2.into_iter().chain(version_1).filter_map(read)
}

/// The paths of a file from a process's group up to the root. `groups` is the text of `/proc/PID/cgroup`,
/// where version 2 has an empty controller. Some paths may not exist: a container can have its own group
/// mounted as the root.
fn group_paths(groups: &str, controller: &str, name: &str) -> Vec<PathBuf> {
    let own = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        controllers.split(',').any(|each| each == controller).then_some(path)
    });
    let root = Path::new("/sys/fs/cgroup").join(controller);
    Path::new(own.unwrap_or_default()).ancestors().map(|group| root.join(group).join(name)).collect()
}

/// The number after this name, in a file with one name and value per line.
fn named(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

/// A field of `/proc/PID/stat` by its number in proc(5). The second is the command's name, which may contain
/// spaces.
fn stat_field(stat: &str, number: usize) -> Option<f64> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(number - 3)?.parse().ok()
}

fn parse_cpu(stat: &str) -> Option<Cpu> {
    let all = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
    let ticks: Vec<f64> = all.split_whitespace().filter_map(|field| field.parse().ok()).collect();
    // The time of guests is already included in the user time.
    let &[user, nice, system, _idle, _waiting, interrupts, soft_interrupts, stolen, ..] = ticks.as_slice()
    else {
        return None;
    };
    let cores = stat.lines().filter(|line| line.starts_with("cpu")).count() - 1;
    Some(Cpu {
        cores: cores as f64,
        used_seconds: (user + nice + system + interrupts + soft_interrupts) / TICKS_PER_SECOND,
        stolen_seconds: stolen / TICKS_PER_SECOND,
    })
}

fn parse_disk(stat: &str) -> Option<(f64, f64)> {
    let fields: Vec<f64> = stat.split_whitespace().filter_map(|field| field.parse().ok()).collect();
    Some((fields.get(6)? * SECTOR_BYTES, fields.get(9)? / 1e3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_the_kernel_are_parsed() {
        let stat = "cpu  1000 200 300 99999 50 10 20 400 700 0\ncpu0 1 1 1 1 1 1 1 1 0 0\ncpu1 1 1 1 1 1 1 1 1 0 0\nintr 5\n";
        assert_eq!(parse_cpu(stat), Some(Cpu { cores: 2.0, used_seconds: 15.3, stolen_seconds: 4.0 }));
        assert_eq!(parse_cpu("cpu  1 2 3\n"), None);
        assert!(cpu().unwrap().cores >= 1.0);
        assert_eq!(
            parse_disk(" 31478 6349 2331242 11306 11886 8926 2048 14061 0 9908 28447\n"),
            Some((1_048_576.0, 9.908))
        );
        let quota = "usage_usec 5\nnr_periods 40\nnr_throttled 10\nthrottled_usec 7\n";
        assert_eq!((named(quota, "nr_periods"), named(quota, "nr_throttled")), (Some(40.0), Some(10.0)));
        assert_eq!(named("MemTotal:       1024 kB\nMemFree: 1 kB\n", "MemTotal:"), Some(1_024.0));
        assert_eq!(stat_field("7 (a) b) S 1 42", 5), Some(42.0));
    }

    #[test]
    fn limits_are_read_from_the_own_control_group_up_to_the_root() {
        let groups = "4:memory:/system.slice/fastpaca.service\n3:cpuset:/\n2:cpu,cpuacct:/a:b\n0::/own\n";
        let below_root = |paths: &[&str]| -> Vec<PathBuf> {
            paths.iter().map(|path| Path::new("/sys/fs/cgroup").join(path)).collect()
        };
        assert_eq!(
            group_paths(groups, "memory", "max"),
            below_root(&[
                "memory/system.slice/fastpaca.service/max",
                "memory/system.slice/max",
                "memory/max"
            ])
        );
        assert_eq!(group_paths(groups, "cpu", "max"), below_root(&["cpu/a:b/max", "cpu/max"]));
        assert_eq!(group_paths(groups, "", "max"), below_root(&["own/max", "max"]));
        assert_eq!(group_paths("", "memory", "max"), below_root(&["memory/max"]));
    }
}
