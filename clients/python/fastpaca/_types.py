"""The options and results of the client. They have the field names of the HTTP API."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, tzinfo
from typing import Any, Literal, TypedDict

Json = dict[str, Any]
Format = Literal["openai-chat", "openai-responses", "anthropic", "gemini", "bedrock", "ai-sdk"]
IfReplying = Literal["reject", "stop", "proceed"]
QueueState = Literal["awaits_reply", "awaits_results", "due"]
Media = Literal["inline", "link"]
CacheTtl = Literal["5m", "1h"]


class Limits(TypedDict, total=False):
    """The settings of a conversation, apart from its metadata."""

    token_budget: int
    trigger_ratio: float
    policy: Literal["auto"] | Mapping[str, Any]
    expires_in_seconds: int | None
    expires_at: str | datetime | None
    created_at: str | float | datetime
    updated_at: str | float | datetime


class Settings(Limits, total=False):
    metadata: Mapping[str, Any]


class ModelLimits(TypedDict, total=False):
    """The model's context size, the room to leave for its output, and its name, which selects the estimator."""

    context_tokens: int | None
    output_tokens: int | None
    model: str | None


class ModelTools(ModelLimits, total=False):
    tools: Any
    tool_choice: Any
    output_schema: Any


class ModelCall(ModelTools, total=False):
    """Everything of a model call that takes room from its messages."""

    instructions: str | Sequence[Any] | None


class ChatOptions(Settings, ModelLimits, total=False):
    cache_ttl: CacheTtl | None
    family: str | None
    old_reasoning: Literal["read", "dropped"] | None
    # False: a rejected model call is retried only if its request was too long.
    fallback: bool


class OwnerOption(TypedDict, total=False):
    # Metadata that a new conversation gets, and that an existing one must have.
    owned_by: Mapping[str, Any]
    # The metadata of the chats that the model may search. It implies `owned_by`.
    # `None` turns recall off, and needs an `owned_by` beside it that names the user.
    others: Mapping[str, Any] | None
    # Chats with this metadata are not searched. A list excludes each of its values.
    others_except: Mapping[str, Any] | None


class ConversationOptions(ChatOptions, OwnerOption, total=False):
    time_zone: str | tzinfo | None
    """The user's time zone, such as `"Europe/Berlin"`. The model then reads when each new user message was sent, in a
    line that no page shows. An unknown zone raises `ValueError`. By default, the model reads no times."""


class PutOptions(Settings, total=False):
    if_version: int | None
    fork_of: Mapping[str, Any]


class EventOptions(TypedDict, total=False):
    format: Format | None
    create: Settings | None
    metadata: Mapping[str, Any] | None
    estimator: str | None


class BatchOptions(EventOptions, total=False):
    if_replying: IfReplying | Literal["queue"] | None
    rewind_to: int | None
    replace: bool
    keep_ids: bool
    close: bool
    pin: bool
    usage: Any


class Conditions(TypedDict, total=False):
    idempotency_key: str | None
    if_version: int | None


class AppendOptions(BatchOptions, Conditions, total=False):
    pass


class SyncOptions(EventOptions, Conditions, total=False):
    if_replying: IfReplying | None
    rewind: bool
    loose: bool
    base_version: int | None
    base_count: int | None
    base_fingerprint: str | None
    fingerprint: bool
    partial: bool


class RewindOptions(Conditions, total=False):
    format: Format | None
    if_replying: IfReplying | None


class SwitchOptions(TypedDict, total=False):
    if_version: int | None
    if_replying: Literal["reject", "stop"] | None


class EditOptions(TypedDict, total=False):
    if_version: int | None
    if_replying: IfReplying | None
    format: Format | None
    estimator: str | None
    idempotency_key: str | None


class ReplyOptions(TypedDict, total=False):
    metadata: Mapping[str, Any] | None
    estimator: str | None
    idle_seconds: int | None
    if_version: int | None
    if_replying: IfReplying | None
    take_over: bool
    restart: bool
    continues: int | None


class Freshness(TypedDict, total=False):
    consistency: Literal["linearizable", "local"]
    min_version: int | None


class WindowQuery(Freshness, total=False):
    format: Format | None
    budget_tokens: int | None
    at_version: int | None
    if_version: int | None
    explain: bool
    strict: bool
    family: str | None
    old_reasoning: Literal["read", "dropped"] | None
    names: bool
    cache_ttl: CacheTtl | None
    recall: bool
    preamble_id: str | None


class RequestOptions(WindowQuery, ModelTools, total=False):
    pass


class WindowOptions(WindowQuery, ModelCall, total=False):
    pass


class PageQuery(Freshness, total=False):
    format: Format | None
    order: Literal["asc", "desc"]
    cursor: int | None
    limit: int | None
    versions: bool
    branch: int | None
    media: Media | None


class EventsQuery(PageQuery, total=False):
    after: str | None
    id: str | None
    include_taken_back: bool
    wait: int | None


class SearchQuery(PageQuery, total=False):
    q_in: Literal["text", "all"]
    q_versions: Literal["current", "all"]


class FollowQuery(TypedDict, total=False):
    history: str | None
    replies: bool
    includeEvents: bool
    format: Format | None
    media: Media | None


class ListFilters(Freshness, total=False):
    order: Literal["id", "updated", "created"]
    prefix: str | None
    status: Literal["active", "tombstoned"] | None
    queue: QueueState | None
    limit: int | None
    metadata: Mapping[str, Any] | None
    not_metadata: Mapping[str, Any] | None
    metadata_contains: Mapping[str, Collection[Any]] | None


class ListQuery(ListFilters, total=False):
    cursor: str | None
    q_in: Literal["text", "all"]
    q_versions: Literal["current", "all"]


class TokenOptions(TypedDict, total=False):
    see: Literal["text", "messages", "all"]
    metadata: Sequence[str]
    stop: bool
    seconds: int
    follow_seconds: int | None
    at_version: int | None
    fingerprint: str | None


class SharedVersion(TypedDict):
    at_version: int
    fingerprint: str


class SharedOptions(SharedVersion, total=False):
    see: Literal["text", "messages", "all"]


class ConversationPage(TypedDict):
    conversations: list[Json]
    next_cursor: str | None


class FoundConversations(ConversationPage):
    """`next_cursor` is `None` if there are no more. `trimmed` says that archived messages were not searched."""

    has_more: bool
    trimmed: bool


class FoundEvents(TypedDict):
    """Like `FoundConversations`, for the messages of one."""

    events: list[Json]
    next_cursor: int | None
    has_more: bool
    trimmed: bool


class Appended(TypedDict, total=False):
    """One message has `seq` and `token_estimate`. A list has `first_seq`, `last_seq` and `token_estimates`.

    Queued messages have none of these, but the number `queued`.
    """

    version: int
    queued: int
    queue: QueueState
    seq: int
    token_estimate: int
    first_seq: int
    last_seq: int
    seqs: list[int]
    token_estimates: list[int]
    created: bool
    deduped: bool


class BaseSometimes(TypedDict, total=False):
    fingerprint: str | None


class Base(BaseSometimes):
    """What a history was like when it was last in step with the log. It is plain JSON, and has no content."""

    version: int
    digests: str


class SeqRange(TypedDict):
    from_seq: int
    to_seq: int


class SyncedSometimes(TypedDict, total=False):
    fingerprint: str
    seq: int
    rewound: SeqRange
    created: bool
    deduped: bool


class SyncResponse(SyncedSometimes):
    version: int
    appended: list[int]
    skipped: list[int]
    unseen: int


class Synced(SyncResponse):
    base: Base


class OutcomeSometimes(TypedDict, total=False):
    finish_reason: str
    provider_finish_reason: str
    model: str
    usage: Json
    sources: list[Json]
    error: Json
    messages: list[Json]
    queue: QueueState
    # If queued messages have joined the transcript: the `if_version` of the reply to them.
    due_version: int


class Outcome(OutcomeSometimes):
    """How a reply ended. Only `Reply.wait` adds its `messages`."""

    status: Literal["completed", "stopped", "failed", "abandoned", "too_large"]
    seqs: list[int]
    version: int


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
