//! The `fastpaca` binary: parses the command line and calls the library.

use std::process::ExitCode;

use clap::Parser;

/// A node allocates and frees many small buffers on several threads. jemalloc does this with less CPU than
/// the C library's allocator, and gives freed memory back to the system
/// (`docs/decisions/007-fewer-calls-and-flushes-for-a-quorum-append.md`). macOS keeps its own allocator.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's settings:
///
/// - By default it returns buffers of 8 MiB and more to the system immediately, so that each copy of an
///   uploaded photo would fault in all its pages again. Like smaller ones, they now stay for ten seconds.
/// - Without a background thread, it returns memory only while it allocates. A node that falls idle would
///   keep what its last burst took.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "jemalloc reads this symbol as a pointer to a C string, which it is")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static ALLOCATOR_SETTINGS: &[u8; 44] = b"oversize_threshold:0,background_thread:true\0";

fn main() -> ExitCode {
    fastpaca::cli::run(fastpaca::cli::Cli::parse())
}
