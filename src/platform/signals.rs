//! The signals that end a process, and that it can handle.

use std::io;

use futures_util::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signals with which people and supervisors ask a process to stop.
const STOPS: [(i32, &str); 2] = [(libc::SIGINT, "SIGINT"), (libc::SIGTERM, "SIGTERM")];
/// The other signals that would end the process, and that it can survive.
const OTHERS: [(i32, &str); 9] = [
    (libc::SIGHUP, "SIGHUP"),
    (libc::SIGQUIT, "SIGQUIT"),
    (libc::SIGABRT, "SIGABRT"),
    (libc::SIGUSR1, "SIGUSR1"),
    (libc::SIGUSR2, "SIGUSR2"),
    (libc::SIGALRM, "SIGALRM"),
    (libc::SIGVTALRM, "SIGVTALRM"),
    (libc::SIGXCPU, "SIGXCPU"),
    (libc::SIGXFSZ, "SIGXFSZ"),
];

/// A signal that has arrived.
#[derive(Clone, Copy)]
pub(crate) struct Received {
    pub(crate) name: &'static str,
    /// Whether somebody has asked the process to stop.
    pub(crate) is_stop: bool,
}

pub(crate) struct EndingSignals(Vec<(Signal, Received)>);

impl EndingSignals {
    /// Installs the handlers. An ignored signal stays ignored unless it asks to stop, so that a process under
    /// `nohup` outlives its terminal.
    pub(crate) fn install() -> io::Result<EndingSignals> {
        let handled = STOPS.into_iter().chain(OTHERS.into_iter().filter(|(number, _)| !is_ignored(*number)));
        let handlers = handled.map(|(number, name)| {
            let is_stop = STOPS.contains(&(number, name));
            Ok((signal(SignalKind::from_raw(number))?, Received { name, is_stop }))
        });
        handlers.collect::<io::Result<_>>().map(EndingSignals)
    }

    pub(crate) async fn receive(&mut self) -> Received {
        let (_, at, _) = select_all(self.0.iter_mut().map(|(signal, _)| Box::pin(signal.recv()))).await;
        self.0[at].1
    }
}

#[expect(unsafe_code, reason = "the structure is valid with zeros, and without a new action nothing changes")]
fn is_ignored(signal: libc::c_int) -> bool {
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    let is_read = unsafe { libc::sigaction(signal, std::ptr::null(), &raw mut action) } == 0;
    is_read && action.sa_sigaction == libc::SIG_IGN
}
