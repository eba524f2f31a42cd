//! Follows a reply chunk by chunk: where a response of the model begins, whether it has ended, and which
//! output a new attempt replaces.
//!
//! Assembly and every reader run this for each chunk, so it allocates nothing. In doubt, a chunk continues
//! the current response: joining two attempts is a smaller harm than losing text.

use std::mem;
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::{Progress, ReplyFormat, Signal};
use crate::Format;
use crate::json::fields::inner;
use crate::providers::Steps;

/// What a chunk says about its response.
#[derive(Default)]
pub(crate) struct Cue<'c> {
    pub(crate) effect: Effect,
    /// `None` if the chunk does not say how far the stream has come.
    pub(crate) progress: Option<Progress>,
    /// The ID of the response, in formats that have no [`Effect::Start`].
    pub(crate) id: Option<&'c str>,
    /// Whether the chunk names the speaker, as the first chunk of a response does.
    pub(crate) has_role: bool,
    /// Whether the chunk has fields that servers send last, such as the usage. Some servers send no finish
    /// reason.
    pub(crate) looks_final: bool,
}

/// What a chunk does to the output of its response.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Effect {
    /// The chunk adds nothing to the message.
    #[default]
    Nothing,
    /// The format's own first chunk of a response.
    Start,
    Output,
    /// The output so far is final, so a new attempt does not replace it, although the response continues.
    Settled,
    /// The provider can resume the response here. A [`Start`](Effect::Start) before any further output does
    /// that.
    Checkpoint,
}

/// Finds the attempts among the chunks of one reply. It must see all of them, from the first on.
#[derive(Clone, Debug)]
pub struct Attempts {
    format: ReplyFormat,
    progress: Progress,
    /// The first chunk of the output that a new attempt would replace.
    unfinished: Option<u64>,
    /// Whether the last chunk with output [looked final](Cue::looks_final). With some servers, every chunk
    /// does.
    output_looks_final: bool,
    /// Whether the response seems to have ended without a finish reason. More output disproves that.
    seems_complete: bool,
    /// Whether no output has followed the last [`Effect::Checkpoint`].
    is_at_checkpoint: bool,
    /// The hash of the response's ID.
    id: Option<u64>,
    ids: Ids,
    /// Whether the response's first chunk had a role. If so, the next response's first chunk will have one
    /// too.
    began_with_role: bool,
    steps: Steps,
}

/// What is known about a server's response IDs. Some servers make up a new one for each chunk.
#[derive(Clone, Debug)]
enum Ids {
    /// Only one chunk had an ID.
    Single,
    Stable,
    /// The second chunk had a different ID. If a later chunk repeats that ID, the second chunk began a new
    /// response, which replaces the chunks in this range.
    Changed(Range<u64>),
    Erratic,
}

impl Attempts {
    pub fn new(format: ReplyFormat) -> Attempts {
        Attempts {
            format,
            // The formats `text` and `json` have no final chunk, so they always count as complete.
            progress: if format.of_messages().is_some() { Progress::Unfinished } else { Progress::Complete },
            unfinished: None,
            output_looks_final: false,
            seems_complete: false,
            is_at_checkpoint: false,
            id: None,
            ids: Ids::Single,
            began_with_role: false,
            steps: Steps::default(),
        }
    }

    /// Processes the next chunk. If a new attempt has begun, returns the numbers of the chunks that the
    /// attempt replaces. Tool results among those chunks are kept.
    pub fn see(&mut self, number: u64, chunk: &str) -> Option<Range<u64>> {
        self.boundary(number, chunk).filter(|replaced| !replaced.is_empty())
    }

    /// How far the last response has come.
    pub(super) fn progress(&self) -> Progress {
        match self.progress {
            Progress::Unfinished if self.seems_complete => Progress::Complete,
            progress => progress,
        }
    }

    /// Takes the next chunk. If it shows that a new response has begun, returns the replaced chunks, which
    /// may be none. The new response begins where they end.
    pub(super) fn boundary(&mut self, number: u64, chunk: &str) -> Option<Range<u64>> {
        let chunk = chunk.trim_ascii();
        match (Signal::parse(chunk), self.format.of_messages()) {
            (Some(Signal::Restart), _) => return Some(self.begin_response(number)),
            (Some(Signal::Done), _) => self.seems_complete |= self.output_looks_final,
            (Some(Signal::Error(_)), _) => self.progress = Progress::Failed,
            (Some(Signal::Receipt(_)), _) => {}
            (None, _) if chunk.is_empty() => {}
            (None, None) => _ = self.unfinished.get_or_insert(number),
            (None, Some(format)) => {
                let mut cue = (format.provider().stream.cue)(chunk);
                if format == Format::AiSdk {
                    cue.effect = self.steps.effect_of(chunk, self.progress == Progress::Failed);
                }
                let replaced = match cue.effect {
                    Effect::Start if self.is_at_checkpoint && self.progress == Progress::Unfinished => None,
                    Effect::Start => Some(self.begin_response(number)),
                    _ => self.compare_id(number, &cue),
                };
                self.advance(number, &cue);
                return replaced;
            }
        }
        None
    }

    /// The chunks that a response replaces if it begins at `number`.
    fn replaced_at(&self, number: u64) -> Range<u64> {
        let is_finished = self.seems_complete && self.progress != Progress::Failed;
        if is_finished { number..number } else { self.unfinished.unwrap_or(number)..number }
    }

    fn begin_response(&mut self, number: u64) -> Range<u64> {
        let replaced = self.replaced_at(number);
        *self = Attempts::new(self.format);
        replaced
    }

    /// Finds a new response by its ID.
    fn compare_id(&mut self, number: u64, cue: &Cue<'_>) -> Option<Range<u64>> {
        let id = cue.id.map(inner).filter(|id| is_identifying(id)).map(|id| xxh3_64(id.as_bytes()))?;
        if self.id == Some(id) {
            return self.confirm_id();
        } else if cue.effect != Effect::Output {
            return None;
        }
        let may_be_first = cue.has_role || !self.began_with_role && cue.progress.is_none();
        let mut replaced = None;
        match self.ids {
            _ if self.progress == Progress::Failed => replaced = Some(self.begin_response(number)),
            _ if self.id.is_none() => {}
            Ids::Stable if may_be_first => replaced = Some(self.begin_response(number)),
            Ids::Single if may_be_first => {
                self.ids = Ids::Changed(self.replaced_at(number));
                self.progress = Progress::Unfinished;
            }
            _ => self.ids = Ids::Erratic,
        }
        if self.id.replace(id).is_none() {
            self.began_with_role = cue.has_role;
        }
        replaced
    }

    fn confirm_id(&mut self) -> Option<Range<u64>> {
        match mem::replace(&mut self.ids, Ids::Stable) {
            Ids::Single | Ids::Stable => {}
            Ids::Erratic => self.ids = Ids::Erratic,
            Ids::Changed(replaced) => {
                self.unfinished = self.unfinished.and(Some(replaced.end));
                return Some(replaced);
            }
        }
        None
    }

    fn advance(&mut self, number: u64, cue: &Cue<'_>) {
        let is_output = matches!(cue.effect, Effect::Start | Effect::Output);
        self.is_at_checkpoint =
            cue.effect == Effect::Checkpoint || self.is_at_checkpoint && cue.effect != Effect::Output;
        if is_output {
            self.seems_complete = false;
            self.output_looks_final = cue.looks_final;
        } else if cue.looks_final && self.unfinished.is_some() && !self.output_looks_final {
            self.seems_complete = true;
        }
        if self.progress != Progress::Failed {
            self.progress = cue.progress.unwrap_or(self.progress);
        }
        match self.progress {
            Progress::Complete => self.unfinished = None,
            Progress::Unfinished if cue.effect == Effect::Settled => self.unfinished = None,
            Progress::Unfinished if !is_output => {}
            Progress::Unfinished | Progress::Failed => _ = self.unfinished.get_or_insert(number),
        }
    }
}

/// Whether an ID can tell responses apart. One that ends in a Unix time may just be the time of its chunk.
fn is_identifying(id: &str) -> bool {
    let last = id.rsplit(['-', '_']).next().unwrap_or_default();
    let is_time = matches!(last.len(), 10 | 13 | 16..=19)
        && last.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    !id.is_empty() && !is_time
}
