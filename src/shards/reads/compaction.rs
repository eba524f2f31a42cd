//! Plans summaries and checks them, on a node that hosts the conversation. Only the finished summary input
//! travels between nodes, not the messages that it is made of.

use std::sync::Arc;

use super::read::none;
use super::recount::{CountCache, Counting, look_recounted};
use super::window::{look, resolve_alias};
use crate::conversation::{
    Conversation, ConversationId, Harm, History, PROTOCOL_22, Source, SummaryDraft, WindowQuery,
    check_summary, plan_compaction, summary_end,
};
use crate::formats::request::SummaryInput;
use crate::shards::blocking::run_blocking;
use crate::shards::bodies::{BodyReader, next_batch};
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{CompactionRead, CompactionStep, ReadError, ReadOptions, Shards};
use crate::tokens::Estimator;

impl Shards {
    /// Returns the next summary to write, or `Some(None)` if none is due.
    pub async fn compaction(
        &self,
        id: &ConversationId,
        asked: CompactionRead,
        options: ReadOptions,
    ) -> Result<Option<Option<CompactionStep>>, ReadError> {
        match self.ask(id, options, ReadRequest::Compaction(asked)).await? {
            Some(ReadResponse::Compaction(step)) => Ok(Some(step)),
            other => none(other),
        }
    }

    /// Returns the conversation's version, and the harm that a summary would do at that version.
    pub async fn check_summary(
        &self,
        id: &ConversationId,
        draft: SummaryDraft,
    ) -> Result<Option<(u64, Option<Harm>)>, ReadError> {
        match self.ask(id, ReadOptions::default(), ReadRequest::Harm(draft)).await? {
            Some(ReadResponse::Harm { version, harm }) => Ok(Some((version, harm))),
            other => none(other),
        }
    }

    /// See [`summary_end`]. Also `None` for a missing conversation, and while an older node is a member.
    pub async fn summary_end(&self, id: &ConversationId, from_seq: u64) -> Result<Option<u64>, ReadError> {
        if !self.all_speak(PROTOCOL_22) {
            return Ok(None);
        }
        match self.ask(id, ReadOptions::default(), ReadRequest::SummaryEnd { from_seq }).await? {
            Some(ReadResponse::SummaryEnd(seq)) => Ok(seq),
            other => none(other),
        }
    }
}

pub(super) async fn compaction(
    bodies: BodyReader<'_>,
    counts: &Arc<CountCache>,
    asked: &CompactionRead,
) -> Result<Option<ReadResponse>, ReadError> {
    let reply_model = if asked.is_alias {
        Box::pin(resolve_alias(&bodies, &WindowQuery::default())).await?.0
    } else {
        None
    };
    let counting = Counting::new(asked.model.as_deref(), asked.template, reply_model.as_deref())
        .in_format(asked.format.as_deref());
    let planned = look_recounted(&bodies, counts, &counting, None, &asked.query, plan_compaction).await?;
    let Some((plan, _)) = planned else { return Ok(None) };
    let Some(plan) = plan? else { return Ok(Some(ReadResponse::Compaction(None))) };
    let estimator = Estimator::parse(&asked.estimator).map_err(internal)?;
    let count = move |text: &str| u64::from(estimator.count(text));
    let mut summary_input = SummaryInput::new(plan.limits, count, asked.converted.clone());
    let mut rest = &plan.sources[..];
    while !rest.is_empty() {
        let batch: Vec<Source> = next_batch(&mut rest, |source| source.location).into();
        let read = bodies.clone().read(batch.iter().map(|source| (source.seq, source.location))).await?;
        let add = move || {
            let added =
                batch.iter().zip(read).try_for_each(|(source, body)| summary_input.add(source, &body));
            added.map(|()| summary_input).map_err(internal)
        };
        summary_input = run_blocking(add).await?;
    }
    Ok(Some(ReadResponse::Compaction(Some(CompactionStep {
        from_seq: plan.from_seq,
        to_seq: plan.to_seq,
        read_version: plan.read_version,
        max_tokens: plan.max_tokens,
        summary_input: run_blocking(move || Ok::<_, ReadError>(summary_input.finish())).await?,
    }))))
}

pub(super) async fn harm(
    bodies: BodyReader<'_>,
    draft: &SummaryDraft,
) -> Result<Option<ReadResponse>, ReadError> {
    let check = |c: &Conversation, id: &_, history: &dyn History, draft: &_| {
        check_summary(c, id, history, draft).map(|harm| ReadResponse::Harm { version: c.version(), harm })
    };
    Ok(look(bodies.store, bodies.id, draft, check).await?.transpose()?)
}

pub(super) async fn end(bodies: BodyReader<'_>, from_seq: u64) -> Result<Option<ReadResponse>, ReadError> {
    Ok(look(bodies.store, bodies.id, &from_seq, summary_end)
        .await?
        .transpose()?
        .map(ReadResponse::SummaryEnd))
}

fn internal(error: impl ToString) -> ReadError {
    ReadError::Internal(error.to_string())
}
