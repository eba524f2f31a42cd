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
Format = Literal["openai-chat", "openai-responses", "anthropic", "gemini", "gemini-interactions", "bedrock", "ai-sdk"]
"""The message format of a provider's API, or of the AI SDK. Messages and model requests use this format."""
IfReplying = Literal["reject", "stop", "proceed"]
QueueState = Literal["awaits_reply", "awaits_results", "due", "failed"]
Media = Literal["inline", "link"]
CacheTtl = Literal["5m", "1h"]


class Limits(TypedDict, total=False):
    """The settings of a conversation, apart from its metadata."""

    token_budget: int
    """The maximum size in tokens of the window, which is the part of the conversation that the model receives. A read
    with `context_tokens` uses that limit instead. A new conversation defaults to the `context_tokens` of its handle or
    adapter, or else to 8,000. An existing conversation keeps its value unless you pass a new one to `update` or
    `put`."""

    trigger_ratio: float
    """The fraction of the token budget that the messages may fill before the server asks for a summary of older turns.
    It must be above 0 and at most 1. A new conversation defaults to 0.7. An existing conversation keeps its value
    unless you pass a new one to `update` or `put`."""

    policy: Literal["auto"] | Mapping[str, Any]
    """How the server selects the messages that the model receives. `"auto"` clears old tool results and drops many old
    turns at a time, which preserves the provider's prompt cache. Handles, adapters and `create` default to `"auto"`.
    The client's other methods default to `{"strategy": "last_n"}`, which keeps up to 400 of the newest
    messages. An existing conversation keeps its value unless you pass a new one to `update` or `put`."""

    expires_in_seconds: int | None
    """Erases the conversation this many seconds after its last change (`updated_at`). Cannot be combined with
    `expires_at`. `None` means no expiry, which is the default for a new conversation. An existing conversation keeps
    its value unless you pass a new one to `update` or `put`."""

    expires_at: str | datetime | None
    """Erases the conversation at this time, given as a `datetime` or in RFC 3339. Cannot be combined with
    `expires_in_seconds`. `None` means no expiry, which is the default for a new conversation. An existing conversation
    keeps its value unless you pass a new one to `update` or `put`."""

    created_at: str | float | datetime
    """Backdates the creation time of an imported conversation, as a `datetime`, an ISO 8601 string or a Unix time. A
    new conversation defaults to the current time. An existing conversation keeps its time unless you pass an earlier
    one to `update` or `put`."""

    updated_at: str | float | datetime
    """Backdates the time of an imported conversation's last change, as a `datetime`, an ISO 8601 string or a Unix time.
    A time later than the stored time is ignored. Each later append overwrites the time, so set it last, with `update`
    or `put`. Defaults to the actual time of the last change."""


class Settings(Limits, total=False):
    """The settings and the metadata of a conversation."""

    metadata: Mapping[str, Any]
    """Your own JSON object for the conversation, such as its user and title. Listings can filter by it, and no model
    receives it. A new conversation defaults to `{}`. For an existing conversation, only `put` applies this option, and
    replaces all metadata. To drop a key, it needs `if_version`. Omitting the option keeps the stored metadata."""


class ModelLimits(TypedDict, total=False):
    """The options that name the model and its token limits, so that each request fits the model's context."""

    context_tokens: int | None
    """The size of the model's context in tokens, or a smaller number to limit your costs. The server subtracts the
    instructions, the tools, `output_tokens` and a safety margin, and fits the messages into the remainder. A handle's
    methods default to the handle's value. Without any value, the conversation's `token_budget` is the limit. On a
    handle, the default budget of 8,000 covers only the messages."""

    output_tokens: int | None
    """How many tokens of the context to reserve for the model's output, including reasoning. Defaults to the handle's
    value or, in an adapter, to the model's `max_tokens`, and otherwise to a quarter of the context, up to 4,096.
    Nothing is reserved if no option, such as `context_tokens` or `model`, describes the model call. In an adapter, this
    option requires `context_tokens`."""

    model: str | None
    """The name of the model that you call, by which the server counts tokens and adapts requests to that model's
    requirements. Defaults to the handle's value or, in an adapter, to the agent's model. Without any name, the server
    makes no changes for a specific model. In an adapter, this option requires `context_tokens`."""


class ModelTools(ModelLimits, total=False):
    tools: Any
    """The tool definitions that you send to the model. Fastpaca reserves their tokens in the context, but does not add
    them to the request, so pass them to your SDK too. By default, no tokens are reserved for tools, but `summarise()`
    without options reuses the last request's value."""

    tool_choice: Any
    """The `tool_choice` that you send to the model. Fastpaca counts its tokens, but does not add it to the request, so
    pass it to your SDK too. By default, tokens are counted as for a call without `tool_choice`, but `summarise()`
    without options reuses the last request's value."""

    output_schema: Any
    """The JSON schema or Pydantic model that you use for structured output. Fastpaca reserves its tokens in the
    context, but does not add it to the request, so pass it to your SDK too. By default, no tokens are reserved for a
    schema, but `summarise()` without options reuses the last request's value."""


class ModelCall(ModelTools, total=False):
    """Describes a model call apart from its messages, so that the server can work out how many tokens remain for
    them."""

    instructions: str | Sequence[Any] | None
    """The system prompt that you send to the model, as a string or the provider's content blocks. Fastpaca only
    reserves its tokens in the context, and neither stores nor returns it. By default, no tokens are reserved for
    instructions, but `summarise()` without options reuses the last request's value."""


class ModelRules(TypedDict, total=False):
    """How requests are adapted to a model. A single request can override the handle's values."""

    cache_ttl: CacheTtl | None
    """How long Claude caches the prompt: `"5m"` or `"1h"`. Choose `"1h"`, whose cache writes cost more, if users often
    pause for over five minutes. A handle's methods default to the handle's value. Without any value, Fastpaca turns on
    five-minute caching only under the policy `auto`, or in an adapter. Adapters need `context_tokens` for caching, and
    `window` needs a `format`."""

    family: str | None
    """The model's family, such as `"claude"` or `"gemma"`. The server adapts requests to that family's requirements.
    Set it if `model` is an alias that does not reveal the family. A handle's methods default to the handle's value.
    Without any value, the family is inferred from the model's name."""

    old_reasoning: Literal["read", "dropped"] | None
    """Tells the server whether the model reads the reasoning of earlier turns (`"read"`), or the provider discards that
    reasoning (`"dropped"`). With `"dropped"`, old reasoning without a provider's signature is left out, and takes none
    of the token budget. A handle's methods default to the handle's value. Without any value, the model's name
    decides."""


class ChatOptions(Settings, ModelLimits, ModelRules, total=False):
    fallback: bool
    """Whether `complete`, `reply` and the adapters retry a model call that the provider has rejected, with simpler
    requests, such as one without files. With `False`, only a request that was too long is retried. Defaults to
    `True`."""


class OwnerOption(TypedDict, total=False):
    owned_by: Mapping[str, Any]
    """Restricts access to conversations of one owner, identified by metadata such as `{"user": "42"}`. If the
    conversation's metadata does not match, calls raise `Refused` with the code `not_owner`. A write that creates the
    conversation stores this metadata. By default, no owner is checked, unless `others` or the adapter's constructor
    names one."""

    others: Mapping[str, Any] | None
    """Lets the tool `recall_other_chats` search the other chats that have this metadata, such as `{"user": "42"}`. The
    current conversation must have the same metadata, as with `owned_by`. To turn the search off, pass `None`, and name
    the user in `owned_by`. By default, no chats can be searched, and using the tool logs a warning. An adapter's
    `messages()` and `FastpacaSaver` search nothing, and use the option only to check the owner."""

    others_except: Mapping[str, Any] | None
    """Excludes the chats with this metadata from `recall_other_chats`, such as `{"temporary": True}`. If a value is a
    list, chats that match any of its elements are excluded. By default, no chat is excluded. The option has no effect
    on an adapter's `messages()` or on `FastpacaSaver`."""


class ConversationOptions(ChatOptions, OwnerOption, total=False):
    time_zone: str | tzinfo | None
    """The user's time zone, such as `"Europe/Berlin"`. If it is set, each new user message (in a sync, only the list's
    last message) is stored with its local time, which the model reads in a `[Sent ...]` line before the message. That
    line appears only in model requests. An unknown zone counts as UTC, and logs one warning. By default, new messages
    have no such line."""


class HandleOptions(ConversationOptions, total=False):
    since: int | None
    """The conversation's `version` when your job read it. If the conversation was cleared, erased or has expired since,
    each request of this handle raises `Refused` with the code `erased`, and changes nothing. Unlike `if_version`, it
    allows any other change. By default, the handle uses whichever conversation has the ID."""


class VersionCondition(TypedDict, total=False):
    if_version: int | None
    """Proceeds only if the conversation is still at this version, and otherwise raises `Refused` with the code
    `conflict`. By default, the version is not checked. An append or a sync that has nothing new to store succeeds at
    any version. `complete` and `reply` check the version at their start, not when they store the model's response. Do
    not pass it to `create`, since a missing conversation has no version."""


class TranscriptCondition(VersionCondition, total=False):
    if_transcript: int | None
    """Proceeds only if no message was appended, rewound, removed or redacted since this version, and no turn was
    stopped. Otherwise raises `Refused` with the code `moved_on`, or `erased` after a clear. Unlike `if_version`, it
    allows notes, summaries and changes of metadata. By default, the transcript is not checked."""


class PutOptions(Settings, VersionCondition, total=False):
    fork_of: Mapping[str, Any]
    """Creates the conversation as a copy of another one. Pass `{"id": SOURCE_ID, "at_seq": LAST_SEQ_TO_COPY}`, with
    both keys: `{"id": "chat-1", "at_seq": 4}` copies the first four events of `chat-1`. The copy inherits the source's
    settings and metadata, and passing either raises `Refused`. An existing conversation is never overwritten. By
    default, nothing is copied."""


class EstimatorOption(TypedDict, total=False):
    estimator: str | None
    """The name of the estimator that counts the tokens of new messages, such as `"anthropic:claude-sonnet-4-5"`.
    Defaults to the server's `FASTPACA_TOKEN_ESTIMATOR`. But if a handle or its last request names a Claude or Gemini
    `model`, the handle's methods default to that model's estimator. In an adapter's `reply`, this option applies only
    to the partial text of an interrupted reply."""


class EventOptions(EstimatorOption, total=False):
    format: Format | None
    """The provider format that the messages are in. With a format, a message whose `id` is already stored is not stored
    again. A handle's methods default to the handle's format. Without any format, `append` detects each message's
    format, and `sync` fails."""

    create: Settings | None
    """The settings with which to create the conversation if it does not exist. An existing conversation keeps its
    settings. With `None`, writing to a missing conversation raises `Refused`. Defaults to the handle's settings in the
    methods of `Conversation`, and to `None` in the methods of `Fastpaca`."""

    metadata: Mapping[str, Any] | None
    """Keys to merge into the conversation's metadata, atomically with the new messages. By default, the metadata is
    unchanged."""


class BatchOptions(EventOptions, total=False):
    if_replying: IfReplying | Literal["queue"] | None
    """What happens if you append a user message or rewind while a reply is streaming. `"reject"`, the default, raises
    `Refused` with the code `replying`. `"stop"` stops the reply first, `"proceed"` appends anyway, and `"queue"` keeps
    the message in a queue until the current turn has ended. An append with `rewind_to` supports only `"reject"` and
    `"stop"`. An append with neither a user message nor a rewind proceeds at once."""

    due: bool
    """Makes a reply due, so that a worker (`work`) answers even if this process dies. Not with `if_replying="proceed"`.
    Defaults to `False`."""

    rewind_to: int | None
    """Removes all events after this seq from the transcript before appending, in one atomic write, as when a user edits
    a message. `-N` removes the newest N events. The removed events stay in the log. By default, nothing is rewound."""

    keep_ids: bool
    """Turns off deduplication by message ID: every message is appended, even if its `id` is already stored. The IDs are
    recorded for later lookups even without a `format`. Use it only to copy a whole log. Defaults to `False`."""

    close: bool
    """Makes the conversation read-only after this append: its messages stay readable, but later appends raise `Refused`
    with the code `tombstoned`. Any streaming reply is stopped first. Defaults to `False`."""

    pin: bool
    """Keeps these messages in every request, even when older turns are dropped or summarised. Defaults to `False`."""

    usage: Any
    """The token usage that the provider reported for the model's response that you append, such as `response.usage`.
    The policy `auto` uses it to correct later token estimates. Pass it only with a model's response, not with a note or
    a user message alone. By default, no usage is added to the messages."""


class Conditions(TranscriptCondition, total=False):
    idempotency_key: str | None
    """Identifies this write, so that repeating it changes nothing. If your job can run again after a crash, derive the
    key from the job's ID, with a different key for each write. Defaults to a random key, which covers the client's own
    retries."""


class AppendOptions(BatchOptions, Conditions, total=False):
    pass


class SyncOptions(EventOptions, Conditions, total=False):
    if_replying: IfReplying | None
    """What happens if the sync adds a user message or rewinds while a reply is streaming. `"reject"`, the default,
    raises `Refused` with the code `replying`. `"stop"` stops the reply first, and `"proceed"` appends anyway. A sync
    that rewinds supports only `"reject"` and `"stop"`, and treats `"proceed"` as `"reject"`."""

    rewind: bool
    """Allows the list to change or drop stored messages, as after an edit or a regenerate. The transcript is then
    rewound to the first difference. By default, such a list raises `Refused` with the code `moved_on`."""

    loose: bool
    """Ignores changes that some clients make to old messages: surrounding whitespace, the query of a file's URL, the
    content of tool results, and moved system messages. The stored messages stay as they are. Defaults to `False`."""

    base_version: int | None
    """The `version` that your previous sync returned. The list is compared with the transcript at that version, so
    other writers' later changes are kept. `Conversation.sync` takes the value from its `base`, if it has one. Without
    any value, the list is compared with the current transcript."""

    base_count: int | None
    """How many messages your list contained at the sync that returned `base_version`. The server needs the count to
    distinguish new messages from messages that were erased since. `Conversation.sync` derives the count from its
    `base`, if it has one. Otherwise, no count is sent by default."""

    base_fingerprint: str | None
    """The `fingerprint` that your previous sync returned. The server rejects the sync if `base_version` now refers to
    different messages, as can happen after a restore or an import. `Conversation.sync` takes the fingerprint from its
    `base`, if it has one. Without a fingerprint, this check is skipped."""

    fingerprint: bool
    """Whether the result includes a `fingerprint`: a digest of the conversation, to pass as the next sync's
    `base_fingerprint`. Defaults to `True` in `Conversation.sync`, and to `False` in `Fastpaca.sync`."""

    partial: bool
    """States that the list contains only the messages that are new since `base_version`, which is then required.
    Defaults to `False`. Give `Conversation.sync` the whole list instead: it sets this option itself whenever it can
    leave out the earlier messages."""


class RewindOptions(Conditions, total=False):
    format: Format | None
    """The provider format in which the result lists the rewound messages. `Conversation.rewind` defaults to the
    handle's format. Without any format, the messages have the server's stored form, with `role` and `parts`."""

    if_replying: IfReplying | None
    """What to do while a reply is streaming. `"reject"`, the default, raises `Refused` with the code `replying`, and
    `"stop"` stops the reply first. A rewind cannot use `"proceed"`."""


class SwitchOptions(TranscriptCondition, total=False):
    if_replying: Literal["reject", "stop"] | None
    """What to do while a reply is streaming. `"reject"`, the default, raises `Refused` with the code `replying`, and
    `"stop"` stops the reply first."""


class EditOptions(Conditions, EstimatorOption, total=False):
    if_replying: IfReplying | None
    """What to do while a reply is streaming. `"reject"`, the default, raises `Refused` with the code `replying`.
    `"stop"` stops the reply first, and `"proceed"` edits while the reply continues. `"proceed"` is rejected too if
    several replies are open, or if the reply was begun with `continues`."""

    format: Format | None
    """The provider format that the new message is in. Defaults to the handle's format."""


class ReplyOptions(TranscriptCondition, EstimatorOption, total=False):
    metadata: Mapping[str, Any] | None
    """Your own metadata to store on the assistant message that the server assembles from the stream. By default, none
    is added. An adapter adds the metadata to the model's last response, but not to earlier responses whose tools
    have run."""

    idle_seconds: int | None
    """How many seconds the server waits without hearing from this client, as after a crash, before it ends the reply as
    `abandoned`. A slow model does not trigger this timeout, because the client sends heartbeats. From 5 to 600.
    Defaults to 30."""

    attempts: int | None
    """Lets a worker (`work`) continue the turn if this process dies. The turn is `failed` once it has lost this many
    workers, from 1 to 20. Pass it with every reply of the turn. If a lost worker was running tools, the next reply
    raises `awaiting_results`: append results for its `tool_call_ids`, and reply again. Defaults to the value of `work`
    in its handler. Otherwise nobody continues the turn."""

    tool_seconds: int | None
    """With `attempts`: how many seconds may pass between the end of a reply with tool calls and the next reply, before
    this worker counts as lost. From 5 to 3,600. Defaults to the value of `work` in its handler. Otherwise the turn
    waits for the results indefinitely, as for a human."""

    if_replying: IfReplying | None
    """What to do while another reply is streaming. `"reject"`, the default, raises `Refused` with the code `replying`.
    `"stop"` stops the other reply first, and `"proceed"` runs both side by side. An adapter's reply to a queued message
    always uses `"reject"`."""

    take_over: bool
    """If a reply with this `id` is already open, keeps its stored chunks and adds your stream after them. The server
    then rejects the previous writer's chunks. Defaults to `False`, so reusing an `id` raises `Refused` with the code
    `exists`. It has no effect in an adapter, whose replies have random IDs."""

    restart: bool
    """If a reply with this `id` is already open, discards its unfinished output and stores your stream instead. The
    server then rejects the previous writer's chunks. Use it in a job that calls the model again after a crash. Defaults
    to `False`. It has no effect in an adapter, whose replies have random IDs."""

    continues: int | None
    """The seq of a stored message that this reply extends and then replaces, as after a tool's approval. It requires
    the format `ai-sdk`, so an adapter's `reply`, which streams plain text, rejects it. By default, the reply becomes a
    new message."""


class Freshness(TypedDict, total=False):
    consistency: Literal["linearizable", "local"]
    """How up to date the read must be. `"linearizable"`, the default, reflects every acknowledged write. `"local"`
    reads the node's own copy, which works without a quorum, but can be out of date: in a healthy cluster, by up to a
    second."""

    min_version: int | None
    """When reading one conversation, waits up to five seconds until the node's copy has reached this version, so that a
    read with `consistency="local"` includes your own write. By default, a local read does not wait. Methods that list,
    search or watch many conversations ignore this option."""


class WindowQuery(Freshness, ModelRules, VersionCondition, total=False):
    format: Format | None
    """The provider format of the request. `request` and `complete` need a format, and default to the handle's. `window`
    ignores the handle's format, and by default returns the messages as the server stores them."""

    budget_tokens: int | None
    """The maximum number of tokens for the messages, for this read only. With `context_tokens`, it defaults to what the
    instructions, the tools, the output and a 5% margin leave, and cannot exceed that amount. Without `context_tokens`,
    it replaces the conversation's `token_budget`, which is the default. If an option such as `model` or `tools` is then
    set, the instructions, the tools, the output and the margin are subtracted from this budget."""

    at_version: int | None
    """Reads the window as it was at this version of the conversation. Defaults to the current version. `complete` still
    appends its response at the end of the current transcript."""

    explain: bool
    """Adds `left_out` and `notes` to the result of `window`, which say what was omitted or changed, and why. Defaults
    to `False`. It does not change the result of `request` or `complete`."""

    strict: bool
    """Rewrites the request to contain at most one system message, followed by alternating user and assistant messages,
    as the chat templates of some local models require. Requires the format `openai-chat`. Defaults to `False`, but in
    that format, requests for Gemma and Mistral models are always rewritten."""

    names: bool
    """Puts each speaker's `name` before the text, as in `Noor: Hello`, if the format has no field for names. Requires a
    `format`. Defaults to `False`, which leaves such names out of the request."""

    recall: bool
    """Whether the placeholders that replace omitted content tell the model to retrieve that content with the tool
    `recall_conversation`. Defaults to `False`, but the placeholders always mention the tool if `tools` contains it."""

    preamble_id: str | None
    """A string of your choice that identifies any instructions and tools that you send to the model, but do not pass to
    Fastpaca. Change the string whenever they change. The server then omits earlier reasoning, which Claude rejects
    after such a change. By default, the server notices changes only in the `instructions` and `tools` that you pass."""


class RequestOptions(WindowQuery, ModelTools, total=False):
    pass


class WindowOptions(WindowQuery, ModelCall, total=False):
    pass


class MediaOption(TypedDict, total=False):
    media: Media | None
    """How files in messages are returned. `"inline"`, the default, includes the files' data. `"link"` replaces each
    inline file with a link, which you can pass to `download` or `file_url`."""


class PageQuery(Freshness, MediaOption, total=False):
    format: Format | None
    """Returns each event's `message` as this provider's SDK sent it. Messages of other formats are not translated. By
    default, even on a handle with a format, events have the server's stored form, with `role` and `parts`."""

    order: Literal["asc", "desc"]
    """`"asc"` begins with the oldest event, and `"desc"` with the newest. Defaults to `"asc"` in `events`, and to
    `"desc"` in `search`."""

    cursor: int | None
    """Continues past the event with this seq, such as the `next_cursor` of a search. By default, reading begins with
    the first event in `order`."""

    limit: int | None
    """In `search`, the maximum number of results, 20 by default. In `events`, the number of events to fetch per HTTP
    request, 100 by default. `events` yields all events, whatever the limit."""

    versions: bool
    """Adds `versions` to the events: the seqs of a message's alternatives, such as regenerated replies, which you can
    pass to `switch`. Defaults to `False`."""

    branch: int | None
    """Reads only the branch of the conversation that contains the event with this seq, without switching to it. By
    default, `search` covers the current branch, and `events` yields all branches, with the events of other branches
    marked `taken_back`."""


class EventsQuery(PageQuery, total=False):
    after: str | None
    """Continues past the message with this ID, and raises `Refused` if the ID is unknown. By default, reading begins
    with the first event in `order`."""

    id: str | None
    """Returns only the event with this message ID, if there is one. By default, events are not filtered by ID."""

    include_taken_back: bool
    """Whether to include rewound events, which are marked `taken_back`. Pass `False` to read only the current
    transcript. Defaults to `True`."""

    wait: int | None
    """If no event follows `cursor` yet, waits up to this many seconds for one, at most 60. Requires `cursor` or
    `after`, and ascending order. By default, the read returns at once."""


class SearchScope(TypedDict, total=False):
    q_in: Literal["text", "all"]
    """What a search covers. `"text"`, the default, is the text of the user and the assistant. `"all"` adds tool calls
    and results, reasoning, system messages and file names. It has no effect without search terms (`q`), as in
    `conversation_page`."""

    q_versions: Literal["current", "all"]
    """Which messages a search covers. `"current"`, the default, is the transcript. `"all"` adds the other branches,
    such as replies that were regenerated. It has no effect without search terms (`q`), as in `conversation_page`."""


class SearchQuery(PageQuery, SearchScope, total=False):
    pass


class FollowQuery(MediaOption, total=False):
    format: Format | None
    """Has no effect: frames always contain events in the server's stored form, with `role` and `parts`."""

    history: str | None
    """Lets a resumed stream detect a restore from a backup. Pass the `history` ID of the frame from which you took
    `cursor`. If the cluster has been restored since, the first frame is a `reset`, which tells you to reload the
    conversation. By default, the cursor is assumed to be valid."""

    replies: bool
    """Also yields the chunks of replies while they stream. By default, only the finished messages arrive."""

    includeEvents: bool
    """Whether to yield an `event` frame for each new message. Pass `False` to track only other changes, such as the
    window's size. Defaults to `True`."""


class ListFilters(Freshness, total=False):
    order: Literal["id", "updated", "created", "oldest"]
    """Sorts by ID, or begins with the most recently updated or created conversation. `"oldest"` needs `queue="due"`,
    and begins with the one that has been due longest. Defaults to `"id"`, but to `"updated"` in `search` and
    `watch_conversations`, and with `q` or `queue`."""

    prefix: str | None
    """Lists only conversations whose ID begins with this string. By default, any ID matches."""

    status: Literal["active", "tombstoned", "all"] | None
    """Lists only `"active"` conversations, or only `"tombstoned"` ones, which `delete` has made read-only. The default
    is `"all"` with a key, and `"active"` with a token."""

    queue: QueueState | None
    """Lists only conversations whose queued messages wait for a reply to end (`"awaits_reply"`), wait for tool results
    (`"awaits_results"`), or that need a reply from you (`"due"`), or whose turn with `attempts` has `"failed"`. By
    default, the queue is ignored."""

    limit: int | None
    """The maximum number of conversations on a page. Defaults to 20 in `search` and `conversation_page`, and to 100 in
    `watch_conversations`. `conversations` yields all pages, so there it sets only the size of each HTTP response: by
    default `max_results` (up to 1,000), or else 100."""

    metadata: Mapping[str, Any] | None
    """Lists only conversations that have all of these metadata values, such as `{"user": "42"}`. A stored list matches
    if the value is among its first 64 elements. By default, any metadata matches."""

    owned_by: Mapping[str, Any]
    """Lists only this owner's conversations, such as `{"user": "42"}`. The values are compared as by a handle, and a
    missing or empty one raises `ValueError`. By default, the conversations of all owners are listed."""

    not_metadata: Mapping[str, Any] | None
    """Leaves out conversations that have any of these metadata values, such as `{"archived": True}`. By default, none
    is left out."""

    metadata_contains: Mapping[str, Collection[Any]] | None
    """Lists only conversations whose metadata has a list with all of these elements, such as `{"tags": ["work"]}`. Only
    the first 64 elements of a stored list are compared. By default, any metadata matches."""


class ListQuery(ListFilters, SearchScope, total=False):
    cursor: str | None
    """Continues after a page: pass the `next_cursor` that `conversation_page` or `search` returned. By default, the
    listing begins with its first page."""


class TokenOptions(TypedDict, total=False):
    see: Literal["text", "messages", "all"]
    """What the token's holder may read. `"text"`, the default, is the text and files of the user and the assistant.
    `"messages"` adds tool calls, results, reasoning, and the messages' metadata and token counts, but not a reply's
    model, usage or error message. `"all"` shows everything, including those three fields, system messages, summaries,
    windows, settings and all of the conversation's metadata."""

    metadata: Sequence[str]
    """The keys of the conversation's metadata that the token's holder may read, such as `["title"]`. By default, none
    of the conversation's metadata is visible, except with `see="all"`, which shows all of it. With `see="text"`, the
    listed keys are also visible where `patch_event` has set them on a message, except to a share token."""

    stop: bool
    """Whether the token's holder may stop streaming replies. Defaults to `False`."""

    seconds: int
    """How long the token is valid, at most 3,600 seconds. Defaults to 600."""

    follow_seconds: int | None
    """The number of seconds after signing at which the server closes the conversation streams that were opened with
    this token. At most 3,600. Defaults to the value of `seconds`, so the streams close when the token expires."""

    at_version: int | None
    """Makes a share token, which shows only the transcript as it was at this version. Take the value from the handle's
    `fingerprint()`. By default, the token also shows later messages."""

    fingerprint: str | None
    """For a share token: the digest of the shared messages. The handle's `fingerprint()` returns both this digest and
    `at_version`. By default, no digest is checked, so after a restore or an import the token may show messages that
    were never shared."""


class SharedVersion(TypedDict):
    """Identifies the state of a conversation that a share link shows."""

    at_version: int
    """The version of the conversation that was shared, as `fingerprint()` returned it. Required."""

    fingerprint: str
    """The digest of the conversation up to `at_version`, as `fingerprint()` returned it. Required."""


class SharedOptions(SharedVersion, total=False):
    see: Literal["text", "messages", "all"]
    """Which content to copy. Pass the share token's `see`, so that the copy contains only what the guest could read.
    `"text"`, the default, is the text and files of the user and the assistant. `"messages"` adds tool calls, results,
    reasoning and the metadata that the messages were appended with, and `"all"` adds system messages too."""


class ConversationPage(TypedDict):
    """One page of a listing."""

    conversations: list[Json]
    """The conversations, each with its `id`, `metadata` and state, but without its messages."""

    next_cursor: str | None
    """The `cursor` for the next page, or `None` on the last page."""


class SearchDamage(TypedDict, total=False):
    damaged: bool
    """`True` if some messages were not searched, because they are damaged on all replicas. Otherwise absent."""


class FoundConversations(ConversationPage, SearchDamage):
    """One page of the conversations that match a search."""

    has_more: bool
    """Whether another page may have further matching conversations."""

    trimmed: bool
    """Whether some old messages were not searched, because they were removed from the server's disk, and remain only in
    the Postgres archive."""


class FoundEvents(SearchDamage):
    """One page of the messages that match a search within one conversation."""

    events: list[Json]
    """The matching messages, each with a `hit` that shows the match."""

    next_cursor: int | None
    """The `cursor` for the next page of messages, or `None` on the last page."""

    has_more: bool
    """Whether another page may have further matching messages."""

    trimmed: bool
    """Whether some old messages were not searched, because they were removed from the server's disk, and remain only in
    the Postgres archive."""


class Appended(TypedDict, total=False):
    """The result of an append. Its keys depend on whether one message or a list was appended, or was queued."""

    version: int
    """The conversation's version after the append. A retry with the same `idempotency_key` returns the version after
    the original append."""

    queued: int
    """The ID (not a count) of the queue entry that contains this call's messages. Present only if they were queued
    instead of appended. Pass it to `withdraw` to remove them. Queued messages have no seq yet."""

    queue: QueueState
    """The state of the conversation's queued messages: they wait for a reply to end (`"awaits_reply"`), wait for tool
    results (`"awaits_results"`), or now need a reply from you (`"due"`). Present only in a result that also contains
    `queued`."""

    seq: int
    """The message's position in the log, starting at 1. Absent if you passed a list or several messages, or if the
    message was queued."""

    token_estimate: int
    """The message's estimated token count. Absent if you passed a list or several messages, or if the message was
    queued."""

    first_seq: int
    """The seq (position in the log) of the first message. Present if you passed a list or several messages, unless they
    were queued."""

    last_seq: int
    """The seq (position in the log) of the last message. Present if you passed a list or several messages, unless they
    were queued."""

    seqs: list[int]
    """The seq of each message, including messages that were already stored. Present if you appended a list with a
    `format` or `keep_ids`, and at least one of its messages has an `id`."""

    token_estimates: list[int]
    """The estimated token count of each message. Present if you passed a list or several messages, unless they were
    queued."""

    created: bool
    """`True` if this append created the conversation, and otherwise absent. With `owned_by` or `others`, the key is
    absent even for a new conversation, because the owner check creates the conversation before the append."""

    deduped: bool
    """`True` if the append added no message, because it repeated an earlier append's `idempotency_key`, or because all
    of its messages were already stored under their IDs. Otherwise absent."""


class OptionalBaseKeys(TypedDict, total=False):
    fingerprint: str | None
    """A digest of the conversation up to `version`. The next sync sends it, so that the server can detect that a
    restore or an import has changed those messages."""


class Base(OptionalBaseKeys):
    """Describes your list of messages at its last sync. It is plain JSON without message content, so you can store
    it."""

    version: int
    """The conversation's version after the sync that returned this base."""

    digests: str
    """A short hash of each message after the leading system messages, separated by spaces. The next sync compares the
    hashes to find the new and changed messages."""


class SeqRange(TypedDict):
    from_seq: int
    to_seq: int


class OptionalSyncedKeys(TypedDict, total=False):
    fingerprint: str
    """The digest of the conversation up to `version`, for the next sync's `base_fingerprint`. Absent if the option
    `fingerprint` is off, or if the server could not compute the digest."""

    seq: int
    """The seq (position in the log) of the last message in your list. Absent if that message is not in the transcript,
    or if the sync had no message to send."""

    rewound: SeqRange
    """The first and last seq of the events that the sync took out of the transcript. Absent if nothing was rewound."""

    created: bool
    """`True` if this sync created the conversation, and otherwise absent. With `owned_by` or `others`, the key is
    absent even for a new conversation, because the owner check creates the conversation before the sync."""

    deduped: bool
    """`True` if the sync repeated an earlier sync with the same `idempotency_key`, and so stored nothing. `version` and
    `appended` then describe the earlier sync. Otherwise the key is absent."""


class SyncResponse(OptionalSyncedKeys):
    version: int
    """The conversation's version after the sync."""

    appended: list[int]
    """The seqs of the events that the sync added. After a change in the middle of the list, they include the later
    messages, which are appended again as copies."""

    skipped: list[int]
    """The indexes in your list, from 0, of the messages that this sync sent but the server left out of the transcript,
    for example because they had been redacted or rewound. Messages that are already in the transcript are not
    listed."""

    unseen: int
    """How many messages are missing from your list because other writers appended them after the sync that `base` or
    `base_version` refers to. Messages that a list may omit, such as notes and redacted messages, do not count."""


class Synced(SyncResponse):
    """The result of a handle's `sync`."""

    base: Base
    """A record of your list at this sync. Store it with the list, and pass it to the next `sync`, which then sends only
    the new messages."""


class OptionalOutcomeKeys(TypedDict, total=False):
    finish_reason: str
    """Why the model's output ended: `stop` (a normal end), `tool_calls`, `length` (the token limit), `content_filter`,
    `error`, `interrupted` (the reply was stopped, abandoned or too large) or `other`."""

    provider_finish_reason: str
    """The finish reason in the provider's own words, such as `max_tokens`."""

    provider_finish_details: Json
    """The provider's explanation of the finish reason, such as the `stop_details` of Claude's refusal."""

    model: str
    """The model's name, as the stream reported it."""

    usage: Json
    """The token counts that the provider reported, such as `input_tokens` and `output_tokens`, summed over the model
    responses in the stream. Absent if the stream reported no usage."""

    sources: list[Json]
    """The web pages and files that the reply cites, each with a `url`, `title` or `file_id`."""

    error: Json
    """Why the reply failed: a `message`, and a `type` and `code` if they are known. The `type` is the provider's, the
    server's (such as `incomplete_stream`), or the class name of the exception that the stream raised. With the option
    `others`, a placeholder replaces the provider's message, which could quote other chats."""

    messages: list[Json]
    """The messages that were appended when the reply ended, in the handle's format. Present in the result of `wait`,
    but not of `stop`."""

    queue: QueueState
    """The state of the conversation's queued messages: they wait for a reply to end (`"awaits_reply"`), wait for tool
    results (`"awaits_results"`), or now need a reply from you (`"due"`). It is `"failed"` if a turn with `attempts` has
    failed, and absent if nothing waits or needs a reply."""

    due_version: int
    """The conversation's version, present only if queued messages have joined the transcript and need a reply. Pass it
    as the `if_transcript` of the next reply, so that only one worker replies to those messages."""


class Outcome(OptionalOutcomeKeys):
    """How a reply ended."""

    status: Literal["completed", "stopped", "failed", "abandoned", "too_large"]
    """How the reply ended. `completed`: the stream finished. `stopped`: somebody stopped the reply. `failed`: the
    stream reported an error or broke off. `abandoned`: the writing client sent nothing for `idle_seconds`, or the reply
    was still open after an hour. `too_large`: the reply exceeded a size limit. An interrupted reply's text so far is
    stored, but with `too_large` the text is truncated to fit."""

    seqs: list[int]
    """The seqs of the messages that were appended when the reply ended. Messages that an agent stored earlier in the
    reply are not listed. Empty if there was nothing to store, as without output or with the format `"json"`."""

    version: int
    """The conversation's version right after the reply's messages were appended, and before any queued messages joined
    the transcript."""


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


class InteractionsInstruction(TypedDict, total=False):
    system_instruction: str


class InteractionsRequest(InteractionsInstruction):
    input: Any
    store: bool
