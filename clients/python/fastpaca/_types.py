"""The options and results of the client. They have the field names of the HTTP API.

Editors and the reference show the docstring below each key. Python 3.10 has no `NotRequired`, so a result inherits its
optional keys from a separate class.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, tzinfo
from typing import Any, Literal, TypedDict

Json = dict[str, Any]
"""A JSON object."""
Format = Literal["openai-chat", "openai-responses", "anthropic", "gemini", "bedrock", "ai-sdk"]
"""The provider API whose shape messages and requests have."""
IfReplying = Literal["reject", "stop", "proceed"]
QueueState = Literal["awaits_reply", "awaits_results", "due"]
Media = Literal["inline", "link"]
CacheTtl = Literal["5m", "1h"]


class Limits(TypedDict, total=False):
    """The settings of a conversation, apart from its metadata."""

    token_budget: int
    """The maximum size in tokens of the window, which is the part of the conversation that the model receives. A new
    conversation gets the handle's `context_tokens`, or else 8,000."""

    trigger_ratio: float
    """The share of the token budget, above 0 and up to 1, beyond which a summary is due. Defaults to 0.7."""

    policy: Literal["auto"] | Mapping[str, Any]
    """How the server selects the messages that the model receives. `"auto"` clears old tool results and drops old turns
    in large steps, which preserves the provider's prompt cache. It is the default if the handle has `context_tokens`.
    Otherwise the default is the newest 400 messages that fit."""

    expires_in_seconds: int | None
    """Erases the conversation this many seconds after its last change. `None` cancels the expiry. By default, a
    conversation never expires."""

    expires_at: str | datetime | None
    """Erases the conversation at this time, given as a `datetime` or in RFC 3339. `None` cancels the expiry. By
    default, a conversation never expires."""

    created_at: str | float | datetime
    """The original creation time of an imported conversation. It applies only if it is earlier than the stored time.
    Defaults to now."""

    updated_at: str | float | datetime
    """The original time of an imported conversation's last change. It applies only if it is earlier than the stored
    time, and every later write replaces it. Defaults to now."""


class Settings(Limits, total=False):
    """The settings and the metadata of a conversation."""

    metadata: Mapping[str, Any]
    """Your own JSON object for the conversation, such as its user and title. Listings can filter by it, and no model
    receives it. Empty by default."""


class ModelLimits(TypedDict, total=False):
    """The model that requests must fit."""

    context_tokens: int | None
    """The model's context size, or as much of it as you want to pay for. The messages take what the instructions, tools
    and output leave. By default, the conversation's `token_budget` is the limit."""

    output_tokens: int | None
    """How many tokens of the context to reserve for the model's output, including reasoning. Defaults to a quarter of
    the context, up to 4,096."""

    model: str | None
    """The model's name, which selects how tokens are counted and which rules requests follow. By default, the server
    uses its configured estimator and no model's rules."""


class ModelTools(ModelLimits, total=False):
    tools: Any
    """The tool definitions of the model call, so that room is reserved for them. Pass them to the model too. None by
    default."""

    tool_choice: Any
    """The `tool_choice` of the model call, so that its tokens are counted. Pass it to the model too. None by
    default."""

    output_schema: Any
    """The JSON schema or Pydantic model of structured output, so that room is reserved for it. Pass it to the model
    too. None by default."""


class ModelCall(ModelTools, total=False):
    """The parts of a model call that share the context with its messages."""

    instructions: str | Sequence[Any] | None
    """The system prompt of the model call, as a string or the provider's blocks, so that room is reserved for it. It is
    not stored. None by default."""


class ModelRules(TypedDict, total=False):
    """How requests are adapted to a model. A single request can override the handle's values."""

    cache_ttl: CacheTtl | None
    """How long Claude caches the prompt. Choose `"1h"`, which costs more to write, if users often pause for over five
    minutes. By default, the policy `auto` caches for five minutes, and other policies do not cache."""

    family: str | None
    """The family of models whose rules requests follow, such as `"claude"` or `"gemma"`. Set it if the model's name is
    an alias. By default, it is inferred from `model`."""

    old_reasoning: Literal["read", "dropped"] | None
    """Whether the model reads the reasoning of earlier turns, or its host drops that reasoning. With `"dropped"`, old
    reasoning takes no room in the window. By default, this is inferred from `model`."""


class ChatOptions(Settings, ModelLimits, ModelRules, total=False):
    fallback: bool
    """Whether to retry a model call that the provider has rejected, with simpler requests, such as one without files.
    With `False`, only a request that was too long is retried. Defaults to `True`."""


class OwnerOption(TypedDict, total=False):
    owned_by: Mapping[str, Any]
    """The metadata that identifies the user, such as `{"user": "42"}`. A new conversation gets this metadata. If an
    existing one has other values, calls raise `Refused` with the code `not_owner`. By default, no owner is checked."""

    others: Mapping[str, Any] | None
    """Lets the tool `recall_other_chats` search the other chats that have this metadata, such as `{"user": "42"}`. It
    also acts as `owned_by`. To turn the search off, pass `None`, and name the user in `owned_by`. By default, the tool
    finds nothing and logs a warning."""

    others_except: Mapping[str, Any] | None
    """Excludes the chats with this metadata from `recall_other_chats`, such as `{"temporary": True}`. A list excludes
    each of its values. By default, no chat is excluded."""


class ConversationOptions(ChatOptions, OwnerOption, total=False):
    time_zone: str | tzinfo | None
    """The user's time zone, such as `"Europe/Berlin"`. The model then reads when each new user message was sent, in a
    line that no page shows. An unknown zone raises `ValueError`. By default, the model reads no times."""


class VersionCondition(TypedDict, total=False):
    if_version: int | None
    """Proceeds only if the conversation is still at this version, and otherwise raises `Refused` with the code
    `conflict`. Every change increases the version. By default, it is not checked."""


class PutOptions(Settings, VersionCondition, total=False):
    fork_of: Mapping[str, Any]
    """Creates the conversation as a copy of the first events of another, as in `{"id": "chat-1", "at_seq": 4}`. The
    copy inherits its settings, so pass no others. By default, a new conversation is empty."""


class EstimatorOption(TypedDict, total=False):
    estimator: str | None
    """How the tokens of new messages are counted, such as `"anthropic:claude-sonnet-4-5"`. By default, it is chosen by
    the handle's `model`, or else by the server's configuration."""


class EventOptions(EstimatorOption, total=False):
    format: Format | None
    """The provider format that the messages are in. With a format, a message whose `id` is already stored is not stored
    again. Defaults to the handle's format."""

    create: Settings | None
    """The settings with which to create the conversation if it does not exist. Defaults to the handle's settings. With
    `None`, or without a handle, a missing conversation raises `Refused`."""

    metadata: Mapping[str, Any] | None
    """Keys to merge into the conversation's metadata in the same atomic write. None by default."""


class BatchOptions(EventOptions, total=False):
    if_replying: IfReplying | Literal["queue"] | None
    """What a user message does while a reply is streaming. `"reject"`, the default, raises `Refused` with the code
    `replying`. `"stop"` stops the reply first, `"proceed"` appends anyway, and `"queue"` holds the message until the
    turn has ended."""

    rewind_to: int | None
    """First takes all events after this seq out of the transcript, in the same atomic write, as when a user edits a
    message. `-N` takes out the newest N events. By default, nothing is rewound."""

    replace: bool
    """If a message has the `id` of a stored message but other content, first rewinds the stored message and everything
    after it. By default, such a message is rejected. New programs should use `rewind_to` or `edit`."""

    keep_ids: bool
    """Appends every message even if its `id` is already stored, and indexes the IDs even without a `format`. Use it
    only to copy a whole log. Defaults to `False`."""

    close: bool
    """Makes the conversation read-only after this append, as `delete` does. Defaults to `False`."""

    pin: bool
    """Keeps these messages in every request, even when older turns are dropped or summarised. Defaults to `False`."""

    usage: Any
    """The provider's usage object for the model call that produced these messages. The server corrects its later token
    estimates with it. None by default."""


class Conditions(VersionCondition, total=False):
    idempotency_key: str | None
    """Identifies this write, so that repeating it changes nothing. If your job can run again after a crash, pass the
    job's ID. Defaults to a random key, which covers the client's own retries."""


class AppendOptions(BatchOptions, Conditions, total=False):
    pass


class SyncOptions(EventOptions, Conditions, total=False):
    if_replying: IfReplying | None
    """What a new user message or a rewind does while a reply is streaming. `"reject"`, the default, raises `Refused`
    with the code `replying`. `"stop"` stops the reply first, and `"proceed"` appends anyway."""

    rewind: bool
    """Allows the list to change or drop stored messages, as after an edit or a regenerate. The transcript is then
    rewound to the first difference. By default, such a list raises `Refused` with the code `moved_on`."""

    loose: bool
    """Ignores changes that some clients make to old messages: surrounding whitespace, the query of a file's URL, the
    content of tool results, and moved system messages. The stored messages stay as they are. Defaults to `False`."""

    base_version: int | None
    """The `version` that your previous sync returned. The list is compared with the transcript at that version, so
    other writers' later changes are kept. By default, a handle takes it from `base`."""

    base_count: int | None
    """How many messages your list had at `base_version`, so that the server can tell new messages from erased ones. By
    default, a handle takes it from `base`."""

    base_fingerprint: str | None
    """The `fingerprint` that your previous sync returned. The sync is rejected if a restore or an import has since
    given `base_version` other messages. By default, a handle takes it from `base`."""

    fingerprint: bool
    """Whether the result includes a `fingerprint`, to pass as the next `base_fingerprint`. Defaults to `True` on a
    handle, and otherwise to `False`."""

    partial: bool
    """States that the list contains only the messages that are new since `base_version`. Defaults to `False`. A handle
    sets it whenever it can leave out the earlier messages."""


class RewindOptions(Conditions, total=False):
    format: Format | None
    """The provider format in which the result lists the rewound messages. Defaults to the handle's format."""

    if_replying: IfReplying | None
    """What to do while a reply is streaming. `"reject"`, the default, raises `Refused` with the code `replying`, and
    `"stop"` stops the reply first. A rewind cannot use `"proceed"`."""


class SwitchOptions(VersionCondition, total=False):
    if_replying: Literal["reject", "stop"] | None
    """What to do while a reply is streaming. `"reject"`, the default, raises `Refused` with the code `replying`, and
    `"stop"` stops the reply first."""


class EditOptions(Conditions, EstimatorOption, total=False):
    if_replying: IfReplying | None
    """What to do while a reply is streaming. `"reject"`, the default, raises `Refused` with the code `replying`.
    `"stop"` stops the reply first, and `"proceed"` edits while the reply continues."""

    format: Format | None
    """The provider format that the new message is in. Defaults to the handle's format."""


class ReplyOptions(VersionCondition, EstimatorOption, total=False):
    metadata: Mapping[str, Any] | None
    """Your own metadata for the message that the reply becomes. None by default."""

    idle_seconds: int | None
    """How long the server waits for a writer that has crashed, before it ends the reply as `abandoned`. A slow model
    does not count, because the client sends heartbeats. From 5 to 600, and 30 by default."""

    if_replying: IfReplying | None
    """What to do while another reply is streaming. `"reject"`, the default, raises `Refused` with the code `replying`.
    `"stop"` stops the other reply first, and `"proceed"` runs both side by side."""

    take_over: bool
    """If a reply with this `id` is already open, continues after its stored chunks, and locks out its previous writer.
    By default, that case raises `Refused` with the code `exists`."""

    restart: bool
    """If a reply with this `id` is already open, discards its unfinished output, and locks out its previous writer. Use
    it in a job that calls the model again after a crash. Defaults to `False`."""

    continues: int | None
    """For the format `ai-sdk`: the seq of a stored message that this reply extends and then replaces, as after a tool's
    approval. By default, the reply becomes a new message."""


class Freshness(TypedDict, total=False):
    consistency: Literal["linearizable", "local"]
    """`"linearizable"`, the default, reflects every acknowledged write. `"local"` reads the node's own copy, which
    works without a quorum, but can be out of date: in a healthy cluster, by up to a second."""

    min_version: int | None
    """Waits up to five seconds until the node has this version of the conversation, so that a local read includes your
    own write. It does not apply to listings. By default, a local read does not wait."""


class WindowQuery(Freshness, ModelRules, VersionCondition, total=False):
    format: Format | None
    """The provider format of the request. `request` and `complete` default to the handle's format. Without a format,
    `window` returns the messages as the server stores them."""

    budget_tokens: int | None
    """Limits the messages of this one read to this many tokens. By default, the limit is what `context_tokens` leaves,
    or else the conversation's `token_budget`."""

    at_version: int | None
    """Reads the window as it was at this version of the conversation. Defaults to the current version."""

    explain: bool
    """Adds `left_out` and `notes` to the result of `window`, which say what was omitted or changed, and why. Defaults
    to `False`."""

    strict: bool
    """Gives the request at most one system message, followed by alternating roles, as the chat templates of some local
    models demand. By default, only Gemma and Mistral get such requests."""

    names: bool
    """Puts each speaker's `name` before the text, as in `Noor: Hello`, if the format has no field for names. By
    default, such names are left out."""

    recall: bool
    """Makes the placeholders of omitted content tell the model to call the tool `recall_conversation`. By default, they
    do so if `tools` contains that tool."""

    preamble_id: str | None
    """Your own ID for the instructions and tools that you send to the model without passing them here. Change it when
    they change, so that the server drops old reasoning that Claude would then reject. None by default."""


class RequestOptions(WindowQuery, ModelTools, total=False):
    pass


class WindowOptions(WindowQuery, ModelCall, total=False):
    pass


class MediaOption(TypedDict, total=False):
    media: Media | None
    """`"link"` replaces the files in messages with links, which `download` and `file_url` accept. Defaults to
    `"inline"`, which returns the files' data."""


class PageQuery(Freshness, MediaOption, total=False):
    format: Format | None
    """Returns each event's `message` as this provider's SDK sent it. Messages of other formats are not translated. By
    default, events have the server's stored form, with `role` and `parts`."""

    order: Literal["asc", "desc"]
    """`"asc"` begins with the oldest event, and `"desc"` with the newest. Defaults to `"asc"`, and in a search to
    `"desc"`."""

    cursor: int | None
    """Continues past the event with this seq, such as the `next_cursor` of a search. By default, reading begins with
    the first event in `order`."""

    limit: int | None
    """In `search`, the number of results, 20 by default. In `events`, only the size of each request, 100 by default:
    the iteration still covers all events."""

    versions: bool
    """Adds `versions` to the events: the seqs of a message's alternatives, such as regenerated replies, which you can
    pass to `switch`. Defaults to `False`."""

    branch: int | None
    """Reads the branch of the conversation that contains the event with this seq, without switching to it. By default,
    the current branch is the transcript, and events of other branches count as rewound."""


class EventsQuery(PageQuery, total=False):
    after: str | None
    """Continues past the message with this ID, and raises `Refused` if the ID is unknown. By default, reading begins
    with the first event."""

    id: str | None
    """Returns only the event with this message ID, if there is one. By default, events are not filtered by ID."""

    include_taken_back: bool
    """Whether to include rewound events, which are marked `taken_back`. Pass `False` to read only the current
    transcript. Defaults to `True`."""

    wait: int | None
    """If no event follows `cursor` yet, waits up to this many seconds for one, at most 60. By default, the read returns
    at once."""


class SearchScope(TypedDict, total=False):
    q_in: Literal["text", "all"]
    """What a search covers. `"text"`, the default, is the text of the user and the assistant. `"all"` adds tool calls
    and results, reasoning, system messages and file names."""

    q_versions: Literal["current", "all"]
    """Which messages a search covers. `"current"`, the default, is the transcript. `"all"` adds the other branches,
    such as replies that were regenerated."""


class SearchQuery(PageQuery, SearchScope, total=False):
    pass


class FollowQuery(MediaOption, total=False):
    format: Format | None
    """Has no effect: frames always contain events in the server's stored form, with `role` and `parts`."""

    history: str | None
    """The field `history` of the frame that `cursor` came from. If the cluster has been restored since, the first frame
    is a `reset`, which tells you to reload. By default, the cursor is assumed to be valid."""

    replies: bool
    """Also yields the chunks of replies while they stream. By default, only the finished messages arrive."""

    includeEvents: bool
    """Whether to yield an `event` frame for each new message. Pass `False` to track only other changes, such as the
    window's size. Defaults to `True`."""


class ListFilters(Freshness, total=False):
    order: Literal["id", "updated", "created"]
    """Sorts by ID, or begins with the most recently updated or created conversation. Defaults to `"id"`, but to
    `"updated"` in a search, in a watch, and with `queue`."""

    prefix: str | None
    """Lists only conversations whose ID begins with this string. By default, any ID matches."""

    status: Literal["active", "tombstoned"] | None
    """Lists only `"active"` conversations, or only `"tombstoned"` ones, which `delete` has made read-only. By default,
    both are listed."""

    queue: QueueState | None
    """Lists only conversations whose queued messages wait for a reply to end (`"awaits_reply"`), wait for tool results
    (`"awaits_results"`), or now need a reply from you (`"due"`). By default, the queue is ignored."""

    limit: int | None
    """The number of conversations on a page: by default 20 in `search` and `conversation_page`, and otherwise 100.
    `conversations` reads all pages, so limit its total with `max_results`."""

    metadata: Mapping[str, Any] | None
    """Lists only conversations that have all of these metadata values, such as `{"user": "42"}`. By default, any
    metadata matches."""

    not_metadata: Mapping[str, Any] | None
    """Leaves out conversations that have any of these metadata values, such as `{"archived": True}`. By default, none
    is left out."""

    metadata_contains: Mapping[str, Collection[Any]] | None
    """Lists only conversations whose metadata has a list with all of these elements, such as `{"tags": ["work"]}`. By
    default, any metadata matches."""


class ListQuery(ListFilters, SearchScope, total=False):
    cursor: str | None
    """Continues after a page: pass the `next_cursor` that `conversation_page` or `search` returned. By default, the
    listing begins with its first page."""


class TokenOptions(TypedDict, total=False):
    see: Literal["text", "messages", "all"]
    """What the token's holder may read. `"text"`, the default, is the text and files of the user and the assistant.
    `"messages"` adds tool calls, results and reasoning. `"all"` adds system messages, summaries and settings."""

    metadata: Sequence[str]
    """The keys of the conversation's metadata that the holder may read, such as `["title"]`. None by default."""

    stop: bool
    """Whether the holder may stop replies. Defaults to `False`."""

    seconds: int
    """How long the token is valid, at most 3,600 seconds. Defaults to 600."""

    follow_seconds: int | None
    """How many seconds from now the holder's open streams end, at most 3,600. Defaults to `seconds`."""

    at_version: int | None
    """Makes a share token, which shows only the transcript as it was at this version. Take the value from the handle's
    `fingerprint()`. By default, the token also shows later messages."""

    fingerprint: str | None
    """For a share token: the digest that the handle's `fingerprint()` returned with `at_version`. Without it, a restore
    or an import can make the token show other messages."""


class SharedVersion(TypedDict):
    """Identifies the state of a conversation that a share link shows."""

    at_version: int
    """The version of the conversation that was shared, as `fingerprint()` returned it. Required."""

    fingerprint: str
    """The digest of the conversation up to `at_version`, as `fingerprint()` returned it. Required."""


class SharedOptions(SharedVersion, total=False):
    see: Literal["text", "messages", "all"]
    """The `see` of the share token, so that the copy contains only what the guest could read. Defaults to `"text"`."""


class ConversationPage(TypedDict):
    """One page of a listing."""

    conversations: list[Json]
    """The conversations, each with its `id`, `metadata` and state, but without its messages."""

    next_cursor: str | None
    """The `cursor` for the next page, or `None` on the last page."""


class FoundConversations(ConversationPage):
    """One page of the conversations that match a search."""

    has_more: bool
    """Whether another page may have further results."""

    trimmed: bool
    """Whether some old messages were not searched, because only the archive still has them."""


class FoundEvents(TypedDict):
    """One page of the messages that match a search within one conversation."""

    events: list[Json]
    """The matching messages, each with a `hit` that shows the match."""

    next_cursor: int | None
    """The `cursor` for the next page, or `None` on the last page."""

    has_more: bool
    """Whether another page may have further results."""

    trimmed: bool
    """Whether some old messages were not searched, because only the archive still has them."""


class Appended(TypedDict, total=False):
    """The result of an append. Its keys depend on whether one message or a list was appended, or was queued."""

    version: int
    """The conversation's version after the append."""

    queued: int
    """If the messages were queued: their number in the queue, which `withdraw` takes. They have no seq yet."""

    queue: QueueState
    """What the conversation's queued messages wait for, or `"due"` if they now need a reply."""

    seq: int
    """For one message: its position in the log, starting at 1."""

    token_estimate: int
    """For one message: its token count."""

    first_seq: int
    """For a list: the seq of its first message."""

    last_seq: int
    """For a list: the seq of its last message."""

    seqs: list[int]
    """For a list with message IDs: the seq of each message, including those that were already stored."""

    token_estimates: list[int]
    """For a list: the token count of each message."""

    created: bool
    """Whether this append created the conversation."""

    deduped: bool
    """Whether the append repeated an earlier one, and so stored nothing."""


class OptionalBaseKeys(TypedDict, total=False):
    fingerprint: str | None
    """The digest of the conversation up to `version`, which reveals a restore or an import."""


class Base(OptionalBaseKeys):
    """Describes your list of messages at its last sync. It is plain JSON without message content, so you can store
    it."""

    version: int
    """The conversation's version after that sync."""

    digests: str
    """A short hash of each message, by which the next sync finds the new and changed messages."""


class SeqRange(TypedDict):
    from_seq: int
    to_seq: int


class OptionalSyncedKeys(TypedDict, total=False):
    fingerprint: str
    """The digest of the conversation up to `version`, for the next sync's `base_fingerprint`."""

    seq: int
    """The seq of the list's last message."""

    rewound: SeqRange
    """The range of events that the sync took out of the transcript, if any."""

    created: bool
    """Whether this sync created the conversation."""

    deduped: bool
    """Whether the sync repeated an earlier one with the same `idempotency_key`, and so stored nothing."""


class SyncResponse(OptionalSyncedKeys):
    version: int
    """The conversation's version after the sync."""

    appended: list[int]
    """The seqs of the events that the sync added."""

    skipped: list[int]
    """The positions in your list of messages that were not stored, such as redacted or rewound ones."""

    unseen: int
    """How many messages other writers have appended since your last sync that your list does not contain."""


class Synced(SyncResponse):
    """The result of a handle's `sync`."""

    base: Base
    """Store this with your list, and pass it to the next `sync`."""


class OptionalOutcomeKeys(TypedDict, total=False):
    finish_reason: str
    """Why the model ended: `stop`, `tool_calls`, `length`, `content_filter`, `error`, `interrupted` or `other`."""

    provider_finish_reason: str
    """The finish reason in the provider's own words, such as `max_tokens`."""

    model: str
    """The model's name, as the stream reported it."""

    usage: Json
    """The token counts that the provider reported, such as `input_tokens` and `output_tokens`."""

    sources: list[Json]
    """The pages and files that the reply cites."""

    error: Json
    """Why the reply failed: a `message`, and the provider's `type` and `code`."""

    messages: list[Json]
    """The messages that the reply has appended. Only `Reply.wait` returns them."""

    queue: QueueState
    """What the conversation's queued messages wait for, or `"due"` if they now need a reply."""

    due_version: int
    """Present if queued messages have joined the transcript. Pass it as the `if_version` of the next reply, so that
    only one worker replies to them."""


class Outcome(OptionalOutcomeKeys):
    """How a reply ended."""

    status: Literal["completed", "stopped", "failed", "abandoned", "too_large"]
    """`abandoned` means that the writer fell silent, and `too_large` that the reply exceeded a size limit. With every
    status, the text so far is stored."""

    seqs: list[int]
    """The seqs of the messages that the reply has appended. Empty if it had no output."""

    version: int
    """The conversation's version after the reply."""


class ChatRequest(TypedDict):
    messages: Any


class AnthropicSystem(TypedDict, total=False):
    system: Any


class AnthropicRequest(AnthropicSystem):
    messages: Any


class ResponsesInstructions(TypedDict, total=False):
    instructions: str


class ResponsesRequest(ResponsesInstructions):
    input: Any
