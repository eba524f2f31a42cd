//! Runs one round on a thread of its own, because a round blocks its thread while it compresses, verifies or
//! waits for a disk.

use std::io;
use std::panic::resume_unwind;
use std::thread::{self, JoinHandle};

use tokio::sync::oneshot;

use super::round::{Mode, Runner, Stored};
use crate::backup::BackupError;
use crate::client::Client;

/// The same stack size as the main thread, on which the other rounds run.
const STACK_BYTES: usize = 8 << 20;

type Ended = (Box<Runner>, Result<Stored, BackupError>);

/// A round that runs on its own thread. Dropping this stops the round, and waits until its scratch directory
/// is removed.
pub(crate) struct Background {
    /// Nothing is sent. Either side learns of the other's end when the channel closes.
    running: oneshot::Receiver<()>,
    thread: Option<JoinHandle<Ended>>,
}

impl Background {
    /// `client` must be new, because a connection belongs to the thread that has opened it.
    pub(crate) fn start(
        mut runner: Box<Runner>,
        client: Client,
        mode: Mode,
    ) -> Result<Background, BackupError> {
        let (mut waiting, running) = oneshot::channel::<()>();
        let round = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let outcome = runtime.map_err(cannot_start).and_then(|runtime| {
                runtime.block_on(async {
                    tokio::select! {
                        biased;
                        () = waiting.closed() => Err(BackupError::other("interrupted")),
                        outcome = runner.round(&client, mode) => outcome,
                    }
                })
            });
            (runner, outcome)
        };
        let thread =
            thread::Builder::new().name("full-backup".to_owned()).stack_size(STACK_BYTES).spawn(round);
        Ok(Background { running, thread: Some(thread.map_err(cannot_start)?) })
    }

    /// Waits for the round. It may be cancelled, but must not be called again once it has returned.
    pub(crate) async fn ended(&mut self) -> Ended {
        let _ = (&mut self.running).await;
        let thread = self.thread.take().expect("a round ends once");
        thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.running.close();
        if let Some(thread) = self.thread.take() {
            // A panic has been printed already.
            let _ = thread.join();
        }
    }
}

fn cannot_start(error: io::Error) -> BackupError {
    BackupError::Other(format!("the full backup cannot be started: {error}"))
}
