//! The text of a [`Manifest`] in a receipt, and what else a stored reply says about its request.
//!
//! The text is `:CHECK.BUDGET.INPUT.PREAMBLE.FORMAT.STEP.SUMMARIES.STRETCHES.MODEL`, with empty fields for
//! what a request lacked. Messages store it, so its spelling must never change.
//!
//! A *stretch* is a run of events with the same [`Fate`]. It is written as a letter for that fate, and its
//! length unless that is 1. Capitals before `w` are the reductions of sent messages. `(...)N` repeats
//! stretches. So in `wb20(Cww2)3`, the first message was sent, 20 were over the budget, and then every third
//! of 9 had its results cleared. If stretches are [`folded`], their digest follows the last stretch.

use std::borrow::Cow;
use std::fmt::Write;

use fastpaca_conversation::{CHECK_BITS, Fate, Manifest, Reason, Reductions, Stretch, folded};

use crate::Format;
use crate::fallback::{SEPARATOR, Step};
use crate::json::fields::{literal, with_field};
use crate::json::get_field;
use crate::receipt::text_in;
use crate::reply::report::{Usage, count};
use crate::stored::{Stored, kind};
use crate::tokens::{BilledInput, usage};

/// Separates a manifest from the rest of its receipt.
pub(crate) const START: char = ':';
/// Maximum number of bytes of the text. Stretches are described less exactly until they fit.
pub const BYTES_MAX: usize = 150;
/// The bytes reserved for the stretches. A long model name is truncated at its beginning to leave this room.
const STRETCH_BYTES_MIN: usize = 40;
/// Precedes the digest of folded stretches.
const FOLDS: char = '=';
/// The room for folded stretches and their digest.
const FOLDED_BYTES: usize = 24;
/// Only the newest summaries are recorded.
const SUMMARIES_MAX: usize = 8;
const CHECK_DIGITS: usize = CHECK_BITS as usize / 4;
/// The maximum number of stretches in a repeated group. `STRETCHES_MAX` limits the stretches of a whole text.
const PERIOD_MAX: usize = 8;
const STRETCHES_MAX: usize = 1 << 16;

const FATES: [(char, Fate); 13] = [
    ('w', Fate::Sent(Reductions::NONE)),
    ('u', Fate::Summarised),
    ('b', Fate::LeftOut(Reason::OverBudget)),
    ('l', Fate::LeftOut(Reason::OverLimit)),
    ('t', Fate::LeftOut(Reason::OverMaxTokens)),
    ('x', Fate::LeftOut(Reason::ExceedsBudget)),
    ('k', Fate::LeftOut(Reason::MessageSkipped)),
    ('c', Fate::LeftOut(Reason::ResultCompacted)),
    ('r', Fate::LeftOut(Reason::Rewound)),
    ('o', Fate::Overflow),
    ('h', Fate::Halved),
    ('e', Fate::Emptied),
    ('z', Fate::Unknown),
];
const REDUCTIONS: [(char, Reductions); 7] = [
    ('S', Reductions::SHORTENED),
    ('C', Reductions::RESULTS_CLEARED),
    ('P', Reductions::PARTS_SKIPPED),
    ('F', Reductions::FILES_REPLACED),
    ('R', Reductions::REWRITTEN),
    ('A', Reductions::APPROXIMATE),
    ('K', Reductions::FOLDED),
];
const FORMATS: [(&str, Format); 7] = [
    ("c", Format::OpenaiChat),
    ("r", Format::OpenaiResponses),
    ("a", Format::Anthropic),
    ("g", Format::Gemini),
    ("i", Format::GeminiInteractions),
    ("b", Format::Bedrock),
    ("s", Format::AiSdk),
];
/// Where the adapters keep what their frameworks report as read from the cache.
const FRAMEWORK_CACHE_READS: [&str; 2] = [
    "langchain.original.data.usage_metadata.input_token_details.cache_read",
    "pydantic_ai.original.usage.cache_read_tokens",
];

/// The decoded text of a manifest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recorded {
    pub manifest: Manifest,
    /// The estimate of the whole input.
    pub input_tokens: u64,
    /// A digest of the instructions and tools.
    pub preamble: Option<u16>,
    pub format: Option<Format>,
    pub step: Option<Step>,
    pub model: Option<String>,
}

impl Recorded {
    pub fn to_text(&self) -> String {
        let Manifest { check, budget_tokens, summaries, stretches } = &self.manifest;
        let preamble = self.preamble.map(|digest| format!("{digest:04x}")).unwrap_or_default();
        let format = FORMATS.iter().find(|(_, it)| Some(*it) == self.format).map_or("", |(name, _)| name);
        let step = self.step.map_or("", Step::name);
        let input = self.input_tokens;
        let mut text = format!("{START}{check:05x}.{budget_tokens}.{input}.{preamble}.{format}.{step}.");
        for check in &summaries[summaries.len().saturating_sub(SUMMARIES_MAX)..] {
            _ = write!(text, "{check:05x}");
        }
        let room = BYTES_MAX.saturating_sub(text.len() + "..".len());
        let model =
            escaped(self.model.as_deref().unwrap_or_default(), room.saturating_sub(STRETCH_BYTES_MIN));
        text.extend([".", &fitted(stretches, room.saturating_sub(model.len())), ".", &model]);
        text
    }

    /// `None` if the receipt has no manifest that this release can read.
    pub fn in_receipt(receipt: &str) -> Option<Recorded> {
        let text = receipt.split(SEPARATOR).next()?.split_once(START)?.1;
        let fields: Vec<&str> = text.splitn(9, '.').collect();
        let [check, budget, input, preamble, format, step, summaries, stretches, model] = fields[..] else {
            return None;
        };
        let hex = |digits: &[u8]| u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let (stretches, folds) = stretches.split_once(FOLDS).unwrap_or((stretches, ""));
        let summaries = summaries.as_bytes().chunks(CHECK_DIGITS).take(SUMMARIES_MAX);
        let summaries = summaries.chain(folds.as_bytes().chunks(CHECK_DIGITS).take(1));
        let manifest = Manifest {
            check: hex(check.as_bytes())?,
            budget_tokens: budget.parse().ok()?,
            summaries: summaries.map(hex).collect::<Option<_>>()?,
            stretches: parse_stretches(stretches)?,
        };
        Some(Recorded {
            manifest,
            input_tokens: input.parse().ok()?,
            preamble: u16::from_str_radix(preamble, 16).ok(),
            format: FORMATS.iter().find(|(name, _)| *name == format).map(|(_, format)| *format),
            step: Step::ALL.into_iter().find(|known| known.name() == step),
            model: Some(unescaped(model)).filter(|model| !model.is_empty()),
        })
    }
}

/// What a stored message says about the call that produced it.
#[derive(Default, Debug)]
pub struct StoredCall {
    pub receipt: Option<String>,
    /// Whether the message is an AI SDK message with the output of several model calls.
    pub has_later_steps: bool,
    pub billed_tokens: Option<u64>,
    pub cached_tokens: Option<u64>,
}

impl StoredCall {
    pub fn of(body: &[u8]) -> StoredCall {
        let body = str::from_utf8(body).unwrap_or_default();
        let Some(Stored { metadata, parts, extra_fields, .. }) = Stored::read(body) else {
            return StoredCall::default();
        };
        let has_later_steps = parts.iter().filter(|part| kind(part) == "step-start").count() > 1;
        let billed_tokens = BilledInput::of(body).map(|billed| u64::from(billed.input_tokens));
        let usage = usage(metadata, extra_fields.into_iter());
        let of_usage = usage
            .and_then(|usage| count(usage, "cache_read_tokens").or(Usage::counts(usage).cache_read_tokens))
            .or_else(|| FRAMEWORK_CACHE_READS.iter().find_map(|path| count(metadata, path)))
            // With several steps, the usage is a sum over their calls, and does not describe this request.
            .filter(|_| !has_later_steps);
        let cached_tokens = count(metadata, "window.cached_tokens").or(of_usage);
        StoredCall {
            receipt: text_in(metadata).map(Cow::into_owned),
            has_later_steps,
            billed_tokens,
            cached_tokens: cached_tokens.filter(|_| billed_tokens.is_some()),
        }
    }
}

/// Removes the manifest from a stored message's receipt. `None` if the message has no manifest.
pub fn without_manifest(body: &[u8]) -> Option<String> {
    memchr::memmem::find(body, b"receipt")?;
    let body = str::from_utf8(body).ok()?;
    let receipt = text_in(get_field(body, "metadata")?)?;
    let (head, attempt) = receipt.split_at(receipt.find(SEPARATOR).unwrap_or(receipt.len()));
    let receipt = literal(&[head.split_once(START)?.0, attempt].concat());
    let message = with_field(body, &["metadata", "window", "receipt"], Some(&receipt));
    Some(message[1..message.len() - 1].to_owned())
}

/// The text of the stretches in at most `room` bytes. If necessary, sent stretches are joined. If that is not
/// enough, those in the middle are folded, or become unknown: the oldest show the cut, and the newest matter
/// most.
fn fitted(stretches: &[Stretch], room: usize) -> String {
    if stretches.len() > STRETCHES_MAX {
        return unknown(stretches);
    }
    let exact = text_of(stretches);
    if exact.len() <= room {
        return exact;
    }
    let stretches = &joined(stretches)[..];
    let groups = grouped(stretches);
    if bytes(&groups) <= room {
        return text_of(stretches);
    }
    // Splits the stretches into head, middle and tail, reserving `middle_bytes` for the middle.
    let divided = |middle_bytes: usize| {
        let room = room.saturating_sub(middle_bytes);
        let head = (0..groups.len()).take_while(|at| bytes(&groups[..=*at]) <= room / 3).count();
        let room = room - bytes(&groups[..head]);
        let tail = (head..groups.len()).rev().take_while(|at| bytes(&groups[*at..]) <= room).count();
        let count = |groups: &[(String, usize)]| groups.iter().map(|(_, count)| count).sum::<usize>();
        let text = |groups: &[(String, usize)]| String::from_iter(groups.iter().map(|(text, _)| &**text));
        let (head, tail) = (&groups[..head], &groups[groups.len() - tail..]);
        (text(head), count(head)..stretches.len() - count(tail), text(tail))
    };
    let (head, middle, tail) = divided(FOLDED_BYTES);
    let (folded, digest) = folded(&stretches[middle.clone()], 1 + events(&stretches[..middle.start]));
    let texts = [text_of(&folded), text_of(&joined(&folded))];
    let texts = texts.map(|middle| format!("{head}{middle}{tail}{FOLDS}{digest:05x}"));
    texts.into_iter().find(|text| text.len() <= room).unwrap_or_else(|| {
        let (head, middle, tail) = divided(unknown(stretches).len());
        format!("{head}{}{tail}", unknown(&stretches[middle]))
    })
}

fn events(stretches: &[Stretch]) -> u64 {
    stretches.iter().map(|stretch| stretch.len).sum()
}

fn unknown(stretches: &[Stretch]) -> String {
    spelled(&[Stretch { len: events(stretches), fate: Fate::Unknown }])
}

fn text_of(stretches: &[Stretch]) -> String {
    grouped(stretches).into_iter().map(|(text, _)| text).collect()
}

fn bytes(groups: &[(String, usize)]) -> usize {
    groups.iter().map(|(text, _)| text.len()).sum()
}

/// Joins adjacent stretches that differ only in the reductions that come with every round. The rare ones
/// stay exact.
fn joined(stretches: &[Stretch]) -> Vec<Stretch> {
    let rare = Reductions::SHORTENED.with(Reductions::FILES_REPLACED);
    let mut joined = stretches.to_vec();
    joined.dedup_by(|next, last| match (last.fate, next.fate) {
        (Fate::Sent(one), Fate::Sent(other)) if !one.with(other).has(rare) => {
            last.fate = Fate::Sent(one.with(other).with(Reductions::APPROXIMATE));
            last.len += next.len;
            true
        }
        _ => false,
    });
    joined
}

/// The text of each stretch or repetition, with its number of stretches.
fn grouped(mut stretches: &[Stretch]) -> Vec<(String, usize)> {
    let mut groups = Vec::new();
    while !stretches.is_empty() {
        let repeats =
            |period| stretches.chunks_exact(period).take_while(|it| stretches.starts_with(it)).count();
        let periods = (2..=PERIOD_MAX).map(|period| (period, repeats(period)));
        let longest = periods.filter(|(_, times)| *times > 2).rev().max_by_key(|(one, times)| one * times);
        let (period, times) = longest.unwrap_or((1, 1));
        let text = spelled(&stretches[..period]);
        stretches = &stretches[period * times..];
        groups.push((if times > 1 { format!("({text}){times}") } else { text }, period * times));
    }
    groups
}

fn spelled(stretches: &[Stretch]) -> String {
    let mut text = String::new();
    for &Stretch { len, mut fate } in stretches {
        if let Fate::Sent(reductions) = &mut fate {
            let applied = std::mem::take(reductions);
            text.extend(REDUCTIONS.iter().filter(|(_, one)| applied.has(*one)).map(|(letter, _)| letter));
        }
        text.push(FATES.iter().find(|(_, known)| *known == fate).map_or('z', |(letter, _)| *letter));
        if len > 1 {
            text.push_str(itoa::Buffer::new().format(len));
        }
    }
    text
}

fn parse_stretches(mut text: &str) -> Option<Vec<Stretch>> {
    let mut stretches = Vec::new();
    let mut reductions = Reductions::NONE;
    let mut group_start = 0;
    while let Some(letter) = text.chars().next() {
        let rest = &text[letter.len_utf8()..];
        let digits;
        (digits, text) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
        let number = if digits.is_empty() { 1 } else { digits.parse::<u64>().ok().filter(|it| *it > 0)? };
        match letter {
            '(' => group_start = stretches.len(),
            ')' => {
                let group = group_start..stretches.len();
                for _ in 1..number {
                    stretches.extend_from_within(group.clone());
                    if group.is_empty() || stretches.len() > STRETCHES_MAX {
                        return None;
                    }
                }
            }
            'A'..='Z' => reductions = reductions.with(REDUCTIONS.iter().find(|it| it.0 == letter)?.1),
            _ => {
                let fate = match FATES.iter().find(|it| it.0 == letter)?.1 {
                    Fate::Sent(_) => Fate::Sent(std::mem::take(&mut reductions)),
                    fate => fate,
                };
                stretches.push(Stretch { len: number, fate });
            }
        }
    }
    (stretches.len() <= STRETCHES_MAX).then_some(stretches)
}

/// The name, percent-encoded where a receipt or JSON would need it. Beyond `room` bytes, `...` replaces its
/// beginning.
fn escaped(name: &str, room: usize) -> String {
    let is_plain = |c: char| c.is_ascii_graphic() && !['"', '\\', '%', SEPARATOR].contains(&c);
    let size = |c: char| if is_plain(c) { 1 } else { 3 * c.len_utf8() };
    let mut left: usize = name.chars().map(size).sum();
    let mut text = String::from(if left > room { "..." } else { "" });
    for c in name.chars() {
        if text.len() + left > room {
            // Skip the character: it is in the truncated beginning.
        } else if is_plain(c) {
            text.push(c);
        } else {
            c.encode_utf8(&mut [0; 4]).bytes().for_each(|byte| _ = write!(text, "%{byte:02X}"));
        }
        left -= size(c);
    }
    text
}

fn unescaped(text: &str) -> String {
    let mut pieces = text.split('%');
    let mut bytes = Vec::from(pieces.next().unwrap_or_default());
    for (digits, rest) in pieces.filter_map(|piece| piece.split_at_checked(2)) {
        bytes.extend(u8::from_str_radix(digits, 16).ok().into_iter().chain(rest.bytes()));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn recorded(stretches: Vec<Stretch>, summaries: Vec<u32>, model: &str) -> Recorded {
        Recorded {
            manifest: Manifest { check: 0x0a1b2, budget_tokens: 3_000, summaries, stretches },
            input_tokens: 2_840,
            preamble: Some(0x09f3),
            format: Some(Format::Anthropic),
            step: Some(Step::Files),
            model: Some(model.to_owned()),
        }
    }

    fn by_event(stretches: &[Stretch]) -> Vec<Fate> {
        stretches.iter().flat_map(|stretch| vec![stretch.fate; stretch.len as usize]).collect()
    }

    #[test]
    fn manifests_keep_their_spelling() {
        let whole = |len| Stretch { len, fate: Fate::Sent(Reductions::NONE) };
        let cleared = Stretch { len: 1, fate: Fate::Sent(Reductions::RESULTS_CLEARED) };
        let mut stretches = vec![whole(1), Stretch { len: 20, fate: Fate::Summarised }];
        stretches.extend([cleared, whole(2)].repeat(3));
        let recorded = recorded(stretches, vec![0xfffff], "~a/b:1.5 é");
        let text = ":0a1b2.3000.2840.09f3.a.files.fffff.wu20(Cww2)3.%7Ea/b:1.5%20%C3%A9";
        assert_eq!(recorded.to_text(), text);
        let receipt = format!("0c1e09aa.12.840{text}~clean.0.0.9f3a");
        assert_eq!(Recorded::in_receipt(&receipt), Some(recorded));
        let body =
            |receipt| format!(r#""role":"assistant","metadata":{{"window":{{"receipt":"{receipt}"}}}}"#);
        assert_eq!(
            without_manifest(body(&*receipt).as_bytes()),
            Some(body("0c1e09aa.12.840~clean.0.0.9f3a"))
        );
    }

    proptest! {
        #[test]
        fn a_manifest_fits_and_says_less_rather_than_something_wrong(
            drawn in vec((1..4_u64, 0..FATES.len() + 32), 1..200),
            summaries in vec(0..1_u32 << CHECK_BITS, 0..12),
            model in ".{1,100}",
        ) {
            let mut manifest = Manifest::default();
            for (len, at) in drawn {
                let sent = || Fate::Sent(Reductions((at - FATES.len()) as u8));
                manifest.push(len, FATES.get(at).map_or_else(sent, |(_, fate)| *fate));
            }
            let text = recorded(manifest.stretches.clone(), summaries, &model).to_text();
            prop_assert!(text.len() <= BYTES_MAX && literal(&text).len() == text.len() + 2, "{}", text);
            let read = Recorded::in_receipt(&text).unwrap();
            prop_assert!(model.ends_with(read.model.unwrap().trim_start_matches("...")));
            prop_assert_eq!(read.manifest.last_seq(), manifest.last_seq());
            for fates in by_event(&manifest.stretches).into_iter().zip(by_event(&read.manifest.stretches)) {
                match fates {
                    (Fate::LeftOut(Reason::MessageSkipped), read) if read.is_folded() => {}
                    (Fate::Sent(real), Fate::Sent(read)) if read.has(Reductions::APPROXIMATE) => {
                        prop_assert_eq!(read.with(real), read);
                    }
                    (Fate::Sent(real), Fate::Sent(read)) if read.has(Reductions::FOLDED) => {
                        prop_assert_eq!(real.with(Reductions::FOLDED), read);
                    }
                    (real, read) => prop_assert!(read == real || read == Fate::Unknown),
                }
            }
        }

        #[test]
        fn any_stretches_are_read_within_bounds(text in "[wbzCé()0-9]{0,40}") {
            prop_assert!(parse_stretches(&text).is_none_or(|stretches| stretches.len() <= STRETCHES_MAX));
        }
    }
}
