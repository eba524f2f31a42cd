//! Plans one window, in these stages:
//!
//! 1. [`Pinned`] messages take their tokens from the budget.
//! 2. The policy's [`Cuts`] say where the window begins, if it keeps its beginning.
//! 3. The [`Selector`] takes what fits after that cut, and edits and shortens it.
//! 4. Markers are added where a cut has left out messages (`prefix`).
//! 5. Signed reasoning is removed if what precedes it has changed (`reasoning`).
//! 6. [`assemble`] puts the messages in order.
//!
//! For example, under `auto` with a budget of 1,000 tokens:
//!
//! ```text
//! seq       1     2      3     4      5     6      7
//!           task  reply  user  reply  user  reply  user
//! tokens    50    400    20    400    20    100    20
//! ```
//!
//! The task is pinned and leaves 950 tokens. Message 7 exceeds them, so the cut is at 5, and the window has
//! 1, a marker, 5, 6 and 7. Its beginning was [changed by](ChangedBy) message 7, so 6 loses its signed
//! reasoning.

use super::assemble::{WindowParts, assemble};
use super::auto::{self, AutoBounds, AutoCut, Crowded, Learned};
use super::discounts::Discounts;
use super::edits::Editor;
use super::kept_cut::Floor;
use super::oversized::{Room, Shortener};
use super::pinned::{Opening, Pinned, Task, TranscriptReader};
use super::prefix::{Digest, marker_tokens, markers_max};
use super::reasoning::Changes;
use super::rules::Rules;
use super::select::Selector;
use super::selection::{Caps, Choice, Selection, Size};
use super::stable_prefix::{self, StableBounds, StableCut};
use super::summaries::{PlannedSummary, plan_summaries};
use super::turns::{BATCH, Line, Turns};
use super::view::{Overflow, View};
use super::{
    ChangedBy, Cut, Edit, PlanError, PlannedMessage, Reason, ReasoningRule, Shortened, WindowPlan,
    WindowQuery, compaction, cut_seq, dropped_reasoning, first_rules,
};
use crate::messages::hints::Receipt;
use crate::messages::message::{MessageMeta, ToolLink};
use crate::messages::side::Side;
use crate::policy::{Behaviour, Cuts};
use crate::record::log::version_of_event;
use crate::record::runs::HistoryError;

/// Maximum number of messages for which memory is reserved in advance.
const EXPECTED_MAX: u64 = 512;

/// Everything that a window is planned from.
pub(super) struct Planner<'p> {
    pub(super) view: &'p View<'p>,
    /// See [`plan_served_window`](super::plan_served_window).
    pub(super) changed_by: ChangedBy,
    pub(super) floor: Option<Floor>,
    query: WindowQuery,
    caps: Caps,
    behaviour: Behaviour,
    rules: Rules<'p>,
    /// The system message that begins the transcript, unless a summary replaces it.
    system: Option<PlannedMessage>,
    pinned: Pinned,
    opening: Opening,
    /// The newest user message, if it must not be shortened.
    kept_whole: Option<Line>,
    /// For the replay: the newest seq at the time when the window's beginning last changed. `overflow` is any
    /// overflow reported since.
    changed_after: u64,
    overflow: Option<Overflow>,
}

/// A planned window before it is put together.
pub(super) struct Planned<'p> {
    pub(super) parts: WindowParts<'p>,
    pub(super) needs_compaction: bool,
    pub(super) stable_cut: Option<StableCut>,
    /// See [`AutoCut::smaller_rooms`].
    pub(super) smaller_rooms: Vec<(u64, u64)>,
    /// The last change of what is shown. Only known for requests, and for windows with signed reasoning.
    dropped: Option<Dropped>,
    is_cut_by_overflow: bool,
    learned: Learned,
    crowded: Option<Crowded>,
}

/// When something that was shown was last removed or changed. See [`Cut`].
struct Dropped {
    version: u64,
    rebound: u64,
    /// The digest of the whole window, if the decision about its reasoning has computed one.
    digest: Option<Digest>,
}

impl<'p> Planner<'p> {
    pub(super) fn new(
        view: &'p View<'p>,
        query: WindowQuery,
        messages_max: u64,
    ) -> Result<Planner<'p>, PlanError> {
        let policy = &view.settings.policy;
        let bounds = policy.strategy().bounds();
        let behaviour = policy.behaviour();
        let is_replayed = matches!(behaviour.cuts, Cuts::ByReplay(_));
        let mut budget = query.budget_tokens.unwrap_or(view.settings.token_budget);
        // Only the replay can tell for how long an overflow applies. Otherwise it ends with the next message.
        if !is_replayed && let Some(overflow) = view.overflow(view.last_seq.max(1))? {
            budget = budget.min(overflow.max_tokens.saturating_sub(query.reserved_tokens.unwrap_or(0)));
        }
        let caps = Caps {
            budget,
            max_tokens: bounds.max_tokens.unwrap_or(u64::MAX),
            limit: bounds.limit,
            messages_max,
        };
        let rules = Rules::of(policy);
        let system = leading_system(view)?;
        let (pinned, opening) = Default::default();
        let mut planner = Planner {
            view,
            changed_by: ChangedBy::Nothing,
            floor: None,
            query,
            caps,
            behaviour,
            rules,
            system,
            pinned,
            opening,
            kept_whole: None,
            changed_after: 0,
            overflow: None,
        };
        if query.messages_only && behaviour.shortens_texts {
            planner.kept_whole = dropped_reasoning::newest_user_line(view)?;
        }
        if planner.has_pinned() || is_replayed {
            let mut transcript = TranscriptReader::of(view)?;
            if is_replayed {
                planner.opening = transcript.opening(query.reserved_tokens.unwrap_or(0))?;
                let changed = view.last_change()?;
                planner.changed_after = changed.last_seq;
                planner.overflow = planner.overflow_since(changed.made_after)?;
            }
            planner.pin(&mut transcript, u64::MAX)?;
        }
        Ok(planner)
    }

    fn has_pinned(&self) -> bool {
        self.view.log.conversation.has_pinned() && self.view.settings.policy.pairing()
    }

    /// Finds the pinned messages. The task is shortened if they exceed `limit`, or what an overflow leaves.
    fn pin(&mut self, transcript: &mut TranscriptReader<'_>, limit: u64) -> Result<(), PlanError> {
        self.pinned = Pinned::default();
        let Caps { budget, messages_max, .. } = self.caps;
        let seqs =
            if self.has_pinned() { transcript.pinned(self.first_seq(), messages_max)? } else { Vec::new() };
        let overflow_limit = self.task_limit()?;
        let limit = overflow_limit.min(limit);
        let task = Task { opening: &self.opening, overflow_limit, limit, kept_whole: self.kept_whole };
        let task = self.behaviour.pins_task.then_some(task);
        let room = budget.saturating_sub(self.pinned_tokens());
        self.pinned = Pinned::of(transcript, &seqs, task, room, budget)?;
        Ok(())
    }

    /// Shortens the task to make room for the base. Returns whether that has saved anything.
    fn make_room(&mut self, Crowded { seq, base }: Crowded) -> Result<bool, PlanError> {
        let before = self.pinned.tokens;
        let limit = before.min(self.caps.budget.saturating_sub(base));
        self.pin(&mut TranscriptReader::of(self.view)?, limit)?;
        self.pinned.shortened_by = self.pinned.shortened_by.max(ChangedBy::Message(seq));
        self.pinned.changed_by = self.pinned.changed_by.max(self.pinned.shortened_by);
        Ok(self.pinned.tokens < before)
    }

    /// See [`Task::overflow_limit`].
    fn task_limit(&self) -> Result<u64, HistoryError> {
        let limits = [
            self.overflow.map(|overflow| overflow.max_tokens),
            self.opening.limit(self.view, self.caps.budget)?,
        ];
        let taken = self.query.reserved_tokens.unwrap_or(0) + self.pinned_tokens();
        Ok(limits.into_iter().flatten().min().map_or(u64::MAX, |limit| limit.saturating_sub(taken)))
    }

    /// Plans the window. With `tell_due`, also returns whether a summary is due.
    pub(super) fn window(mut self, tell_due: bool) -> Result<(WindowPlan, bool), PlanError> {
        let (plan, is_due, crowded) = self.window_as_pinned(tell_due)?;
        match crowded {
            Some(crowded) if self.make_room(crowded)? => {
                self.window_as_pinned(tell_due).map(|(plan, is_due, _)| (plan, is_due))
            }
            _ => Ok((plan, is_due)),
        }
    }

    fn window_as_pinned(&self, tell_due: bool) -> Result<(WindowPlan, bool, Option<Crowded>), PlanError> {
        let Planner { view, query, caps, .. } = *self;
        let (mut plan, is_due, crowded) = if view.settings.policy.pairing() {
            let planned = self.plan()?;
            let is_due = tell_due && compaction::is_due(self, &planned)?;
            let Planned {
                mut parts, needs_compaction, dropped, is_cut_by_overflow, learned, crowded, ..
            } = planned;
            let digest = match dropped.as_ref().and_then(|dropped| dropped.digest) {
                Some(digest) => digest,
                None => parts.digest(self.preamble(), |_| ())?,
            };
            let receipt = Some(Receipt {
                prefix: digest.finish(),
                tokens: u32::try_from(parts.selection.taken.tokens).unwrap_or(u32::MAX),
                messages: Receipt::count(
                    parts.selection.lines.iter().filter(|of| **of == Choice::In).count(),
                ),
            });
            let plan = assemble(parts, query.explain)?;
            let seq = cut_seq(&plan.segments, view.last_seq);
            let cut = dropped.map(|Dropped { version, rebound, .. }| Cut { seq, version, rebound });
            (
                WindowPlan { needs_compaction, cut, is_cut_by_overflow, learned, receipt, ..plan },
                is_due,
                crowded,
            )
        } else {
            let plan = first_rules::plan(view, &query, caps.messages_max)?;
            // Summaries are planned by turns, whatever the policy.
            let by_turns = || self.plan_within(Caps { messages_max: u64::MAX, ..caps });
            (plan, tell_due && compaction::is_due(self, &by_turns()?)?, None)
        };
        dropped_reasoning::leave_out(&mut plan, view.log, query.explain)?;
        if query.for_request {
            let relations = view.log.relations()?;
            let own = plan.messages.iter().filter(|message| message.to_seq.is_none());
            let changed = own.filter(|message| message.edit != Edit::Whole || relations.is_edit(message.seq));
            plan.changed = changed.map(|message| message.seq).collect();
            plan.removes_calls = self.rules.removes("tool-invocation", ToolLink::Call);
            plan.removes_files = self.rules.removes("file", ToolLink::None);
            let limit = self.overflow.map_or(u64::MAX, |overflow| overflow.max_tokens);
            let limit = limit.saturating_sub(query.reserved_tokens.unwrap_or(0)).min(caps.tokens());
            plan.spare_tokens = limit.saturating_sub(plan.used_tokens);
        }
        // Pinned messages may be far older than the rest, so the search does not go back to them.
        let is_recent = |message: &&PlannedMessage| {
            message.to_seq.is_none()
                && message.seq >= self.first_seq()
                && plan.pinned.binary_search(&message.seq).is_err()
        };
        let oldest = plan.messages.iter().find(is_recent).map_or(view.last_seq, |message| message.seq);
        plan.reset_after = view.reset_after(oldest)?;
        // Convert the record's internal versions to those that clients see.
        let conversation = view.log.conversation;
        plan.version = conversation.outer(plan.version);
        plan.cut = plan.cut.map(|cut| Cut { version: conversation.outer(cut.version), ..cut });
        Ok((plan, is_due, crowded))
    }

    pub(super) fn plan(&self) -> Result<Planned<'_>, PlanError> {
        self.plan_within(self.caps)
    }

    fn plan_within(&self, caps: Caps) -> Result<Planned<'_>, PlanError> {
        let Planner { view, query, behaviour, .. } = *self;
        let system = self.system.as_ref();
        let summaries = plan_summaries(view, |meta| meta.side().is_some())?;
        let room = Room {
            tokens: if behaviour.shortens_results { caps.budget } else { u64::MAX },
            max_tokens: caps.max_tokens,
            shortens_texts: behaviour.shortens_texts,
            kept_whole: self.kept_whole.map(|line| line.seq),
        };
        let room = room.minus(self.pinned_tokens());
        let mut editor = Editor::new(&self.rules, &query);
        let (mut stable_cut, mut auto) = match behaviour.cuts {
            Cuts::ByReplay(share) => {
                let auto = self.auto_cut(share, room, &summaries, &editor)?;
                (Some(auto.cut), auto)
            }
            Cuts::AtFixedPoints(share) => {
                (Some(self.stable_cut(share, room, &summaries)?), AutoCut::default())
            }
            Cuts::AsNeeded => (None, AutoCut::default()),
        };
        if let Some(floor) = &self.floor {
            stable_cut = Some(floor.apply(stable_cut, &mut auto));
        }
        let read_max = caps.limit.saturating_add(BATCH as u64);
        let expected = read_max.min(view.last_seq).min(EXPECTED_MAX) as usize;
        let mut turns = self.turns(auto.cleared_before, expected);
        let mut shortener = Shortener::default();
        let mut selection = Selector {
            turns: &mut turns,
            editor: &mut editor,
            shortener: &mut shortener,
            room,
            smaller_rooms: &auto.smaller_rooms,
            summaries: &summaries,
            system,
            stable_cut,
            behaviour,
            rules: &self.rules,
            selection: Selection::new(caps, summaries.len(), expected),
        }
        .select()?;
        editor.detach_late_results(&mut turns, &selection);
        let shown = shortener.0.into_iter().rev().filter(|((position, _), _)| selection.has(*position));
        let mut shortened: Vec<Shortened> = shown.map(|(_, part)| part).collect();
        selection.forced |= !shortened.is_empty() || auto.cut.reason == Some(Reason::OverBudget);
        shortened.extend(self.pinned.shortened.iter().chain(&self.pinned.replaced_files));
        shortened.sort_by_key(|part| part.seq);
        let changed_by = selection.dropped_by.max(selection.shortened_by).max(auto.cut.moved_by);
        let billed_seq =
            auto.learned.billed_seq.filter(|seq| changed_by.max(self.changed_by) < ChangedBy::Message(*seq));
        let markers = Vec::new();
        let names_recall = query.names_recall;
        let mut parts = WindowParts {
            view,
            turns,
            editor,
            summaries,
            selection,
            system,
            shortened,
            markers,
            names_recall,
        };
        if behaviour.marks_gaps && auto.cut.reason.is_some() {
            parts.mark_gaps(self.markers_max(&parts.summaries))?;
        }
        parts.editor.signed.retain(|position| parts.selection.has(*position));
        parts.editor.signed.sort_unstable();
        let dropped = if query.for_request || !parts.editor.signed.is_empty() {
            Some(self.unbind(&mut parts, stable_cut)?)
        } else {
            None
        };
        // With `reserved_tokens`, the caller has stated the model's context size, which replaces the
        // conversation's budget.
        let budget = if query.reserved_tokens.is_some() { caps.budget } else { view.settings.token_budget };
        let is_full = parts.selection.taken.tokens + auto.in_budget
            > caps.budget.min(view.settings.trigger_tokens(budget));
        let learned = Learned { billed_seq, ..auto.learned };
        let needs_compaction = parts.selection.forced || is_full;
        // Without a replay, an overflow lowers the budget itself.
        let is_lowered = caps.budget < query.budget_tokens.unwrap_or(view.settings.token_budget);
        let is_cut_by_overflow = auto.is_by_overflow || is_lowered && parts.selection.forced;
        let AutoCut { smaller_rooms, crowded, .. } = auto;
        Ok(Planned {
            needs_compaction,
            parts,
            stable_cut,
            smaller_rooms,
            dropped,
            is_cut_by_overflow,
            learned,
            crowded,
        })
    }

    pub(super) fn keeps_all_parts(&self) -> bool {
        self.rules.keep_all()
    }

    /// Tokens of the system message and the pinned messages.
    pub(super) fn pinned_tokens(&self) -> u64 {
        self.system.as_ref().map_or(0, |system| u64::from(system.token_count)) + self.pinned.tokens
    }

    fn markers_max(&self, summaries: &[PlannedSummary]) -> usize {
        markers_max(self.pinned.messages.len() + summaries.len())
    }

    fn preamble(&self) -> Digest {
        Digest::new(self.query.preamble.unwrap_or(0))
    }

    /// The overflow that was reported together with the last change, or since.
    fn overflow_since(&self, last_seq: u64) -> Result<Option<Overflow>, PlanError> {
        if last_seq == 0 {
            return Ok(None);
        }
        Ok(self.view.overflow(last_seq)?)
    }

    /// The first seq after the system message.
    fn first_seq(&self) -> u64 {
        self.system.as_ref().map_or(1, |system| system.seq + 1)
    }

    fn turns(&self, cleared_before: u64, expected: usize) -> Turns<'_> {
        let events = self.view.log.events();
        let discounts = Discounts { pinned: &self.pinned, cleared_before };
        Turns::new(self.view, events, discounts, self.first_seq(), expected)
    }

    /// Why a window that has too many tokens is cut.
    fn tokens_reason(&self) -> Reason {
        if self.caps.tokens() == self.caps.budget { Reason::OverBudget } else { Reason::OverMaxTokens }
    }

    fn stable_cut(
        &self,
        share: f64,
        round_room: Room,
        summaries: &[PlannedSummary],
    ) -> Result<StableCut, PlanError> {
        let caps = self.caps;
        let first_seq = self.first_seq();
        let taken = summaries.iter().map(|summary| summary.tokens).sum::<u64>() + self.pinned_tokens();
        let step = |whole: u64| ((1.0 - share) * whole as f64) as u64;
        let bounds = StableBounds {
            room: Size {
                tokens: caps.tokens().saturating_sub(taken),
                messages: caps.limit.saturating_sub(self.system.is_some().into()),
            },
            step: Size { tokens: step(caps.tokens()), messages: step(caps.limit) },
            tokens_reason: self.tokens_reason(),
            for_request: self.query.for_request,
            round_room,
        };
        let origin = summaries.last().map_or(0, |summary| summary.to_seq).max(first_seq - 1);
        Ok(stable_prefix::cut(&mut self.turns(0, 0), origin, &bounds)?)
    }

    fn auto_cut(
        &self,
        cut_to: f64,
        round_room: Room,
        summaries: &[PlannedSummary],
        editor: &Editor<'_>,
    ) -> Result<AutoCut, PlanError> {
        let budget = self.caps.tokens();
        let pinned = self.pinned_tokens();
        // A summary that cannot fit takes no room.
        let add = |sum: u64, tokens: u64| if pinned + sum + tokens < budget { sum + tokens } else { sum };
        let bounds = AutoBounds {
            budget,
            pinned,
            pins_changed_by: self.pinned.changed_by,
            displacement: self.pinned.displacement,
            summaries: summaries.iter().rev().map(|summary| summary.tokens).fold(0, add),
            reserved: self.query.reserved_tokens.unwrap_or(0),
            markers: self.markers_max(summaries) as u64 * u64::from(marker_tokens(self.query.names_recall)),
            overflow: self.overflow,
            cut_to,
            reason: self.tokens_reason(),
            round_room,
            messages_only: self.query.messages_only,
            first_billed_input: self.opening.first_billed_input.filter(|_| !self.query.messages_only),
            replaced_by: ChangedBy::Message(self.changed_after).max(self.pinned.shortened_by),
        };
        Ok(auto::cut(&mut self.turns(0, 0), editor, &bounds)?)
    }

    /// Finds the last change of what is shown, and removes the signed reasoning that it has invalidated.
    fn unbind(
        &self,
        parts: &mut WindowParts<'_>,
        stable_cut: Option<StableCut>,
    ) -> Result<Dropped, PlanError> {
        let view = self.view;
        let WindowParts { turns, editor, selection, .. } = &*parts;
        let mut of_selection = selection.changed_by(turns, editor, stable_cut, self.behaviour);
        let changed = view.last_change()?;
        let is_replayed = matches!(self.behaviour.cuts, Cuts::ByReplay(_));
        if !is_replayed && let Some(overflow) = self.overflow_since(changed.last_seq)? {
            // The overflow lowers the budget only until the next message, so that message changes the window
            // again.
            of_selection.add(ChangedBy::Message(overflow.after_seq + 1));
        }
        // Late and shortened results change only what comes after the reasoning of their round.
        let within_rounds = selection.resolved_by(editor).max(selection.shortened_by);
        let appended = match of_selection.max(self.changed_by).max(within_rounds).seq(view.last_seq) {
            None => 0,
            Some(seq) => version_of_event(view.log, seq)?,
        };
        let mut dropped = Dropped { version: appended.max(changed.version), rebound: 0, digest: None };
        if !editor.signed.is_empty() {
            let is_cut = of_selection != ChangedBy::Nothing || !parts.markers.is_empty();
            // Instructions have a cache breakpoint, so the packages do not join them with the summaries, as
            // releases without receipts did.
            let has_other_system = self.query.preamble.is_some() && !parts.summaries.is_empty();
            // A reset cancels the fallback steps. Earlier reasoning is bound to the requests that those steps
            // changed.
            let reset_after = match (self.query.reasoning, turns.lines.last()) {
                (Some(ReasoningRule::Bound), Some(oldest)) => view.reset_after(oldest.seq)?,
                _ => 0,
            };
            let changes = Changes {
                relations: view.log.relations()?,
                of_bodies: self.changed_by.max(ChangedBy::Message(reset_after)),
                of_selection,
                after_seq: changed.last_seq,
                since_receipts: is_replayed && (is_cut || has_other_system) || parts.names_recall,
            };
            let (digest, rebound) = parts.unbind(self.preamble(), &changes, self.query.reasoning)?;
            dropped.digest = Some(digest);
            dropped.rebound = rebound;
            parts.selection.taken.tokens = parts.used_tokens();
        }
        Ok(dropped)
    }
}

/// The leading system message, if a window can show it alone.
fn leading_system(view: &View<'_>) -> Result<Option<PlannedMessage>, HistoryError> {
    let Some((seq, meta)) = view.leading_system()? else { return Ok(None) };
    let uses_tools = meta.parts.listed().unwrap_or_default().iter().any(|part| part.tool != ToolLink::None);
    let MessageMeta { location, token_count, inserted_at_ms, .. } = *meta;
    let message =
        PlannedMessage { seq, to_seq: None, location, token_count, inserted_at_ms, edit: Edit::Whole };
    Ok((!uses_tools && meta.side() == Some(Side::System)).then_some(message))
}

impl WindowParts<'_> {
    /// Whether the summary that begins at `from_seq` does not fit the window.
    pub(super) fn is_left_out(&self, from_seq: u64) -> bool {
        let position = self.summaries.binary_search_by_key(&from_seq, |summary| summary.from_seq);
        position.is_ok_and(|position| self.selection.summaries[position] != Choice::In)
    }

    fn used_tokens(&self) -> u64 {
        let summaries = self.summaries.iter().zip(&self.selection.summaries);
        let summaries = summaries.filter(|(_, choice)| **choice == Choice::In);
        let lines = self.turns.lines.iter().zip(&self.selection.lines);
        let lines = lines.filter(|(line, choice)| **choice == Choice::In && !self.editor.is_emptied(line));
        self.system().map_or(0, |system| u64::from(system.token_count))
            + self.turns.discounts.pinned.tokens
            + self.marked_tokens()
            + summaries.map(|(summary, _)| summary.tokens).sum::<u64>()
            + lines.map(|(line, _)| u64::from(line.tokens)).sum::<u64>()
    }
}
