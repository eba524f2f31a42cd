//! A request with gaps, filled with the sections of an earlier request, equals the one of all messages.

use std::ops::Range;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use super::super::{CacheTtl, Gap, RequestInput, Section, Shown, Target, request, request_with_gaps};
use super::breakpoints::CACHING;
use super::models::for_model;
use super::sdk::{EVENTS, Event};
use super::{ODD, ROUNDS, STEPS, bodies, shown, window};
use crate::Format;

/// Every section of a request that reaches from one boundary to the next, with the seqs that it covers.
fn sections(window: RequestInput<'_>, target: Target) -> Vec<(Range<u64>, Arc<Section>)> {
    let Ok(mut request) = request(window, target) else { return Vec::new() };
    let mut json = Vec::new();
    let boundaries = request.write(&mut json);
    let seq = |position: usize| window.messages[position].seq;
    let sections = boundaries.windows(2).filter_map(|pair| {
        let from = pair[0];
        let to = pair[1];
        let section = Section {
            json: json[from.offset..to.offset].to_vec().into(),
            first_seq: seq(from.before),
            last_seq: seq(to.before - 1),
            ..Section::default()
        };
        let section = request.check_section(section, from.before..to.before)?;
        Some((seq(from.before)..seq(to.before), Arc::new(section)))
    });
    sections.collect()
}

/// Checks the later request with those sections of the earlier one that it has and `is_chosen` picks. Returns
/// how many it has reused.
fn check(
    earlier: RequestInput<'_>,
    later: RequestInput<'_>,
    target: Target,
    is_chosen: impl Fn(usize) -> bool,
) -> usize {
    let sections = sections(earlier, target);
    let seqs_in = |window: RequestInput<'_>, seqs: &Range<u64>| -> Vec<u64> {
        window.messages.iter().map(|shown| shown.seq).filter(|seq| seqs.contains(seq)).collect()
    };
    let chosen =
        sections.iter().enumerate().filter(|(index, _)| is_chosen(*index)).map(|(_, section)| section);
    let reused: Vec<_> = chosen.filter(|(seqs, _)| seqs_in(earlier, seqs) == seqs_in(later, seqs)).collect();
    let is_read = |shown: &&Shown<'_>| !reused.iter().any(|(seqs, _)| seqs.contains(&shown.seq));
    let read: Vec<Shown<'_>> = later.messages.iter().filter(is_read).copied().collect();
    let before = |seqs: &Range<u64>| read.partition_point(|shown| shown.seq < seqs.start);
    let gaps: Vec<_> =
        reused.iter().map(|(seqs, section)| Gap { before: before(seqs), section: section.clone() }).collect();

    let Some(mut made) = request_with_gaps(RequestInput { messages: &read, ..later }, &gaps, target) else {
        return 0;
    };
    let mut json = Vec::new();
    let boundaries = made.write(&mut json);
    for gap in gaps.iter().rev() {
        let Some(boundary) = boundaries.iter().find(|boundary| boundary.before == gap.before) else {
            return 0;
        };
        json.splice(boundary.offset..boundary.offset, gap.section.json.iter().copied());
    }
    let mut whole = request(later, target).unwrap();
    let mut expected = Vec::new();
    whole.write(&mut expected);
    assert_eq!(String::from_utf8(json), String::from_utf8(expected), "{target:?}");
    let notes = made.notes.len() + gaps.iter().map(|gap| gap.section.note_count).sum::<usize>();
    assert_eq!((notes, made.displaced_by), (whole.notes.len(), whole.displaced_by), "{target:?}");
    gaps.len()
}

fn targets() -> impl Iterator<Item = Target> {
    let strict = Target { strict: true, names: true, ..Format::OpenaiChat.into() };
    let cached = CACHING.map(|format| Target { cache_ttl: Some(CacheTtl::Hour), ..format.into() });
    let named =
        [(Format::OpenaiChat, "smart"), (Format::OpenaiResponses, "smart"), (Format::Bedrock, "llama4")];
    let named = named.map(|(format, model)| for_model(format, model));
    Format::ALL.into_iter().map(Target::from).chain([strict]).chain(cached).chain(named)
}

/// Mostly orderly rounds, since a single stray result leaves a request without sections.
fn events() -> impl Strategy<Value = Vec<(Event, Format)>> {
    let step = prop_oneof![
        12 => (0..3_usize).prop_map(|round| ROUNDS[round].to_vec()),
        4 => Just(vec![Event::Call(1), Event::ToolResult { count: 1, reversed: false }]),
        1 => Just(vec![Event::Call(8), Event::ToolResult { count: 8, reversed: false }]),
        4 => (0..STEPS.len()).prop_map(|step| STEPS[step].to_vec()),
        2 => (0..EVENTS.len()).prop_map(|event| vec![EVENTS[event]]),
    ];
    (vec((step, 0..2_usize), 3..14), [0..Format::ALL.len(), 0..Format::ALL.len()]).prop_map(
        |(steps, formats)| {
            let events = steps.into_iter().flat_map(|(step, format)| {
                step.into_iter().map(move |event| (event, Format::ALL[formats[format]]))
            });
            events.chain([(Event::Ask, Format::OpenaiChat)]).collect()
        },
    )
}

/// Which messages a window has: how many are cut off at each end, which are missing between, and `rebound`.
type Choice = (usize, usize, Vec<Index>, u64);

fn choice() -> impl Strategy<Value = Choice> {
    (prop_oneof![Just(0), 0..8_usize], 0..4_usize, vec(any::<Index>(), 0..2), prop_oneof![Just(0), 0..30_u64])
}

fn chosen<'a>(all: &[Shown<'a>], (cut, cut_end, gone, _): &Choice) -> Vec<Shown<'a>> {
    let is_shown = |(at, _): &(usize, _)| !gone.iter().any(|gone| gone.index(all.len()) == *at);
    let end = all.len().saturating_sub(*cut_end);
    all[..end].iter().copied().enumerate().skip(*cut).filter(is_shown).map(|(_, shown)| shown).collect()
}

proptest! {
    #[test]
    fn sections_are_the_same_in_any_window(
        events in events(),
        odd in vec((0..ODD.len(), any::<Index>()), 0..3),
        earlier in choice(),
        later in choice(),
        left_out in vec(0..16_usize, 0..4),
    ) {
        let mut bodies = bodies(&events);
        for (odd, position) in &odd {
            bodies.insert(position.index(bodies.len() + 1), ODD[*odd].to_owned());
        }
        let all = shown(&bodies);
        let messages = [chosen(&all, &earlier), chosen(&all, &later)];
        let earlier = RequestInput { rebound: earlier.3, ..window(&messages[0]) };
        let later = RequestInput { rebound: later.3, ..window(&messages[1]) };
        for target in targets() {
            check(earlier, later, target, |index| !left_out.contains(&index));
        }
    }
}

#[test]
fn a_sliding_window_reuses_chat_and_tool_rounds_in_every_format() {
    for (sent, target) in Format::ALL.into_iter().flat_map(|sent| targets().map(move |target| (sent, target)))
    {
        for round in [ROUNDS[0], ROUNDS[2]] {
            let events = round.repeat(8).into_iter().chain([Event::Ask]);
            let bodies = bodies(&events.map(|event| (event, sent)).collect::<Vec<_>>());
            let all = shown(&bodies);
            let turn = bodies.len() / 8;
            let earlier = window(&all[turn..all.len() - turn]);
            let later = window(&all[2 * turn..]);
            let reused = check(earlier, later, target, |_| true);
            // Gemini's calls may have no ids. Those that other formats make up depend on all earlier calls.
            assert!(reused >= 4 || sent == Format::Gemini, "{reused} from {sent:?} to {target:?}");
        }
    }
}
