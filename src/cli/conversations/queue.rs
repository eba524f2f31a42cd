//! The queued messages in an export: the field `queued` of the line that begins a conversation.
//!
//! An import sends them with `if_replying: "queue"` after the events. It begins no reply, so they wait only
//! if a tool call awaits its result. Otherwise they join the transcript.

use http::Method;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::client::rescue::Rescue;
use crate::client::responses::{Described, parse};
use crate::client::{Client, ClientError, path_of};
use crate::formats::json::{get_field, items};

/// How often to try to read the queue and the description at the same version.
const ATTEMPTS: usize = 3;

#[derive(Deserialize)]
struct Page {
    version: u64,
    messages: Vec<Box<RawValue>>,
}

/// The queue of an exported conversation.
#[derive(Default)]
pub(super) struct Exported {
    /// The JSON field `queued` for the description, with a leading comma. Empty if no message is queued.
    pub(super) field: String,
    /// A newer description, if the conversation has changed. It replaces the old one, since queued messages
    /// may have joined the log.
    pub(super) newer: Option<Described>,
}

impl Exported {
    pub(super) async fn of(rescue: &Rescue<'_>, described: &Described) -> Result<Exported, ClientError> {
        let text = described.text.get();
        let mut exported = Exported::default();
        // A row of a listing says whether there is a queue.
        if get_field(text, "replying").is_some() && get_field(text, "queue").is_none() {
            return Ok(exported);
        }
        let path = path_of(&described.conversation.id);
        let of_queue = format!("{path}/queue");
        for _ in 0..ATTEMPTS {
            let Page { version, messages } = match rescue.get(&of_queue).await {
                // The export's next read notices that the conversation was erased.
                Err(ClientError::Rejected { status: 404, .. }) => break,
                response => parse(&response?, &of_queue)?,
            };
            let list = exported_form(&messages);
            exported.field =
                if list.is_empty() { String::new() } else { format!(r#","queued":[{}]"#, list.join(",")) };
            if version == exported.newer.as_ref().unwrap_or(described).conversation.version {
                break;
            }
            let newer: Described = parse(&rescue.get(&path).await?, &path)?;
            if newer.conversation.created_at != described.conversation.created_at {
                // The export's next read notices that the conversation was erased.
                return Ok(Exported::default());
            }
            exported.newer = Some(newer);
        }
        Ok(exported)
    }
}

/// Removes each message's first field, its number in the queue, which is meaningless in another conversation.
fn exported_form(messages: &[Box<RawValue>]) -> Vec<String> {
    let fields = messages.iter().filter_map(|message| message.get().split_once(','));
    fields.map(|(_, rest)| format!("{{{rest}")).collect()
}

/// Sends the list of an export in one request that can be repeated. Returns the new version.
pub(super) async fn import(
    client: &Client,
    id: &str,
    list: &str,
    keeps_ids: bool,
) -> Result<u64, ClientError> {
    #[derive(Deserialize)]
    struct Accepted {
        version: u64,
    }
    // Skip messages that are still queued, which happens if the file is imported into the conversation it
    // came from.
    let Page { version, messages } = client.read(&format!("{}/queue", path_of(id))).await?;
    let waiting = exported_form(&messages);
    if items(list).any(|message| waiting.iter().any(|own| own == message)) {
        return Ok(version);
    }
    let path = format!("{}/events?copy=true", path_of(id));
    let key = crc32c::crc32c(list.as_bytes());
    let body = format!(
        r#"{{"events":{list},"if_replying":"queue","keep_ids":{keeps_ids},"idempotency_key":"import-queue-{key}"}}"#
    );
    Ok(parse::<Accepted>(&client.patiently(Method::POST, &path, body.into()).await?, &path)?.version)
}
