//! Completes a window's [`Manifest`] with what happens after planning: the fallback, and the translation.

use super::{Asked, WindowParams};
use crate::conversation::{Fate, Manifest, Reason, Reductions};
use crate::formats::fallback::{Fallback, Plain};
use crate::formats::receipt::manifest::Recorded;
use crate::formats::request::{Gap, Request};
use crate::shards::Window;

/// Records in the manifest how the fallback has changed each message of a window without gaps.
pub(super) fn note_rewrites(window: &mut Window, plain: &[Plain]) {
    let Some(manifest) = &mut window.manifest else { return };
    let mut fates = vec![Fate::Emptied; window.messages.len()];
    for one in plain {
        let rewritten = if one.body.is_some() { Reductions::REWRITTEN } else { Reductions::NONE };
        let files = if one.lacks_files { Reductions::FILES_REPLACED } else { Reductions::NONE };
        fates[one.at] = Fate::Sent(rewritten.with(files));
    }
    let own = window.messages.iter().zip(fates).filter(|(message, _)| message.to_seq.is_none());
    let mut own = own.map(|(message, fate)| (message.seq, fate)).peekable();
    // Each range reaches up to the next message, so that rewound events do not divide stretches.
    manifest.amend(std::iter::from_fn(|| {
        let (seq, fate) = own.next()?;
        Some((seq, own.peek().map_or(seq, |(next, _)| next - 1), fate))
    }));
}

/// Records in the manifest what was lost in translating messages, for the request and the sections in its
/// `gaps`.
pub(super) fn note_losses(manifest: &mut Manifest, request: &Request<'_>, gaps: &[Gap]) {
    let mut losses = request.losses.clone();
    losses.extend(gaps.iter().flat_map(|gap| &gap.section.losses));
    losses.sort_unstable_by_key(|(seq, _)| *seq);
    manifest.amend(losses.into_iter().map(|(seq, fate)| (seq, seq, fate)));
}

/// Encodes the manifest as the text that is appended to the receipt. Empty if there is no manifest.
pub(super) fn text(
    manifest: Option<Manifest>,
    input_tokens: u64,
    params: WindowParams,
    asked: &Asked,
    fallback: &Fallback,
) -> String {
    let Some(mut manifest) = manifest else { return String::new() };
    let is_halved = fallback.is_halved();
    for stretch in manifest.stretches.iter_mut().filter(|_| is_halved) {
        if let Fate::LeftOut(Reason::OverBudget) | Fate::Overflow = stretch.fate {
            stretch.fate = Fate::Halved;
        }
    }
    let recorded = Recorded {
        manifest,
        input_tokens,
        preamble: params.query.preamble.map(|digest| digest as u16),
        format: params.target.map(|target| target.format),
        step: fallback.step(),
        model: asked.model.clone(),
    };
    recorded.to_text()
}
