//! Removes what has blocked a command, and proposes the command again. Stops the open replies if the command
//! asks for that, and appends queued messages before the command's own.

use bytes::Bytes;

use super::ReplyError;
use crate::conversation::{
    Action, Command, FrameLocation, Guard, Outcome, QueueRejection, Rejection, TakeQueued,
};
use crate::shards::routing::placement::group_of;
use crate::shards::{Shards, Unavailable, WriteError};

/// How often to stop replies for one command. Others may begin new ones in between.
const ROUNDS_MAX: usize = 4;

impl Shards {
    /// Retries a command that was rejected with `outcome` because replies are open or messages are queued.
    pub(in crate::shards) async fn take_turn(
        &self,
        command: Bytes,
        mut outcome: Outcome,
    ) -> Result<Outcome, WriteError> {
        let decoded = Command::decode(command, FrameLocation::default());
        let (mut command, _) = decoded.map_err(WriteError::Undecodable)?;
        for _ in 0..ROUNDS_MAX {
            let replies: &[_] = match &outcome {
                Outcome::Rejected(Rejection::Queue(QueueRejection::TakeFirst { version })) => {
                    self.take_queued_before(&mut command, *version).await?;
                    &[]
                }
                _ if !command.stops_replies() => break,
                Outcome::Rejected(Rejection::StopFirst { replies, version }) => {
                    command.guard.stopped_at.get_or_insert(*version);
                    replies
                }
                Outcome::Rejected(Rejection::Replying { replies })
                    if !command.rules.judges_stop_by_version() =>
                {
                    replies
                }
                _ => break,
            };
            let mut version = None;
            for reply in replies {
                match self.stop_reply(&command.id, reply).await {
                    Ok(stopped) => version = version.max(stopped.end.map(|end| end.version)),
                    // The next attempt of the command reports the conversation's new state.
                    Err(ReplyError::Rejected(_)) => {}
                    Err(ReplyError::Write(error @ (WriteError::Draining | WriteError::Full))) => {
                        return Err(error);
                    }
                    // Whatever became of the reply, the command itself was not applied.
                    Err(error) => return Err(Unavailable::Reported(error.to_string()).into()),
                }
            }
            if let Some(version) = version.filter(|_| !command.rules.judges_stop_by_version()) {
                command.follow_replies(version);
            }
            outcome = self.replicate(group_of(&command.id), self.stamped(command.clone()).await?).await?;
        }
        Ok(outcome)
    }

    /// Appends the queued messages ahead of `command`. `version` is the version at which the command's other
    /// preconditions held.
    async fn take_queued_before(&self, command: &mut Command, version: u64) -> Result<(), WriteError> {
        let take = Action::TakeQueued(TakeQueued { by: None, interrupts: true });
        let guard = Guard { version: Some(version), ..Guard::default() };
        let take =
            self.stamped(Command { guard, ..Command::new(command.id.clone(), command.now_ms, take) }).await?;
        match self.replicate(group_of(&command.id), take).await {
            Ok(Outcome::Written(written)) => command.follow_replies(written.version),
            // The next attempt of the command reports the conversation's new state.
            Ok(_) => {}
            // Whatever became of the queue, the command itself was not applied.
            Err(WriteError::UnknownOutcome(why)) => return Err(Unavailable::Reported(why.to_string()).into()),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
