"""The last window that a run of Pydantic AI has read, as events and as messages."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from itertools import islice
from operator import itemgetter

from pydantic_ai import messages as m

from .._adapters import Chat, guards
from .._adapters import events as shared
from .._adapters.roles import Layout
from .._adapters.tool_parts import has_results, steps
from .._data.cache import clone
from .._model_call.receipts import Receipt, changed, receipt_of
from .._types import Json, ModelCall
from ._framework import FINAL_RESULT
from ._messages import (
    FRAMEWORK,
    FROM_LOG,
    arranged,
    converted,
    merged,
    parse_time,
    prompts_of,
    results_of,
    time_of,
    to_messages,
)
from ._turn import after_last_response, is_finished


class LastWindow:
    def __init__(self, chat: Chat, conversation_id: str | None) -> None:
        self._chat = chat
        self.conversation_id = conversation_id
        # The arguments for reading the window: the model call that the window must fit, and the digest of the run's
        # changes to its tools and instructions (`preamble_id`).
        self.read_for: tuple[ModelCall, str | None] = {}, None
        self.events: list[Json] = []
        self.version = 0
        self.layout = Layout()
        # Whether a provider has rejected the adapter's cache breakpoints.
        self.is_uncached = False
        self.receipt: Receipt = {}
        self.over_budget: Json | None = None
        # The first event that the run's first write will rewind. `kept` omits this event and all later ones.
        self.replaced: Json | None = None
        # Whether the hooks have changed the request, so that the model does not receive exactly this window.
        self.is_rewritten = False
        # Whether `restore` has replaced shortened events, so that the window may no longer fit its budget.
        self.is_restored = False
        # The events that the hooks of the current request have received.
        self.before_hooks: list[Json] = []
        # Two caches. `_converted` holds the last converted events and their messages. `_clones` maps the `id()` of each
        # such message to the message and this run's copy of it.
        self._converted: tuple[list[Json], list[m.ModelMessage]] = [], []
        self._clones: dict[int, tuple[m.ModelMessage, m.ModelMessage]] = {}

    def use(self, window: Json) -> None:
        self.events = self._with_times(window["messages"]) if "fallback" in window else window["messages"]
        self.version = window["version"]
        self.is_restored = False
        self.over_budget = window.get("over_budget")
        self.receipt = receipt_of(window)
        self.layout = Layout.of(window)
        self.is_uncached = window.get("uncached", False)

    def conceal_errors(self, response: m.ModelResponse) -> None:
        """Removes the error messages from a response's `failed_attempts`, if the run has sent excerpts of other chats.

        A provider's error may quote those excerpts, which must not be stored in this conversation.
        """
        # Reduce each failed model request's error from "ExceptionType: message" to "ExceptionType", because the message
        # may quote excerpts of other chats. Older versions of Pydantic AI have no `failed_attempts`.
        if self._chat.has_sent_excerpts and (attempts := getattr(response, "failed_attempts", None)):
            attempts[:] = [replace(each, error=each.error and each.error.partition(":")[0]) for each in attempts]

    def response_receipt(self) -> Receipt:
        return changed(self.receipt) if self.is_rewritten else self.receipt

    def added_since(self, earlier: list[Json]) -> list[Json]:
        """Returns this window's messages and summaries that the `earlier` window did not contain."""
        places = {(event["seq"], event.get("to_seq")) for event in earlier}
        return [x for x in self.events if (x["seq"], x.get("to_seq")) not in places and not shared.is_marker(x)]

    def kept_events(self) -> list[Json]:
        return [x for x in self.events if not self.replaced or (x.get("to_seq") or x["seq"]) < self.replaced["seq"]]

    def kept(self) -> list[m.ModelMessage]:
        """Returns the window's messages, except for any that the run is about to rewind.

        The messages are cached and shared between reads, so pass only copies from `clones` to the framework.
        """
        if (events := self.kept_events()) != self._converted[0]:
            self._converted = events, converted(events)
        return self._converted[1]

    def as_read(self) -> list[m.ModelMessage]:
        """Returns new copies of the window's messages, as they were before any hook changed them."""
        return merged(to_messages(self.kept_events(), self.conversation_id))

    def count_pieces(self) -> int:
        """Counts the events that store the model's last response.

        There is usually one. With `run_stream`, each tool call may be stored as a separate event.
        """
        return 1 + sum(map(guards.is_response, guards.unseen(self.kept_events())))

    def waiting_results(self) -> list[Json]:
        """Returns the tool result events that no model has seen, and that guards may still need to check.

        Examples are a failed run's results, and results that `run_stream` has stored before its response ended. Fixed
        notices, such as the result of an interrupted call, are omitted.
        """
        results = [event for event in guards.unseen(self.kept_events()) if has_results(event)]
        if not results or (is_finished(results[-1]) and self.count_pieces() == 1):
            return []
        return [x for x in results if not guards.is_notice(x, m.INTERRUPTED_TOOL_RETURN_CONTENT, FINAL_RESULT)]

    def has_open_results(self) -> bool:
        """Whether there are `waiting_results`, or results at the end of a `UIMessage`, which no model has seen."""
        events = self.kept_events()
        responses = filter(guards.is_from_model, reversed(events))
        ends_with_result = any(steps(last)[-1]["role"] == "tool" for last in islice(responses, 1))
        return ends_with_result or bool(self.waiting_results())

    def shortened(self) -> list[Json]:
        """Returns the tool results and waiting messages that the window has shortened, and that no model has seen.

        Omits the events that a fallback step has rewritten, whose tool calls may have other IDs than in the log.
        """
        unseen = [x for x in guards.unseen(self.kept_events()) if "to_seq" not in x and not shared.is_rewritten(x)]
        texts = [x for x in unseen if has_results(x) or (x["role"] == "user" and FRAMEWORK not in x["metadata"])]
        return [x for x in texts if shared.is_shortened(x["parts"])]

    def restore(self, turn: list[Json]) -> bool:
        """Takes the `shortened` events and the omitted waiting messages from `turn`, until the next read.

        Guards must check all new text, because a summary or a larger window can later show the rest to a model.
        Returns whether any message was omitted.
        """
        seqs = {event["seq"] for event in self.shortened()}
        whole = {event["seq"]: event for event in turn if event["seq"] in seqs}
        waiting = {event["seq"] for event in guards.unguarded(FRAMEWORK, turn)}
        omitted = [event for event in turn if event["seq"] in waiting and self.omits(event["seq"])]
        if whole or omitted:
            events = [event if "to_seq" in event else whole.get(event["seq"], event) for event in self.events]
            self.events = sorted([*events, *omitted], key=itemgetter("seq"))
            self.is_restored = True
        return bool(omitted)

    def omits(self, seq: int) -> bool:
        """Whether an event precedes the window's end, and the window has neither that event nor a summary of it."""
        ranges = [(x["seq"], x.get("to_seq") or x["seq"]) for x in self.events if not shared.is_marker(x)]
        return any(seq < first for first, _ in ranges) and not any(first <= seq <= last for first, last in ranges)

    def without_dropped(self, messages: list[m.ModelMessage]) -> list[m.ModelMessage]:
        """Removes the older messages from the hooks' output that have since left the window to make room for the input.

        Removes none if a summary has replaced them, because the hooks' output lacks that summary.
        """
        earlier = self.before_hooks
        if any("to_seq" in event for event in self.added_since(earlier)):
            return messages
        old = earlier[: len(earlier) - len(guards.unseen(earlier))]
        dropped = {time_of(event) for event in old if "to_seq" not in event} - {FROM_LOG, *map(time_of, self.events)}
        kept: list[m.ModelMessage] = []
        has_calls = True
        for message in messages:
            if isinstance(message, m.ModelResponse):
                # Tool results stay or leave together with their calls.
                if has_calls := message.timestamp not in dropped:
                    kept.append(message)
                continue
            prompts = [prompt for prompt in prompts_of([message]) if prompt.timestamp in dropped]
            gone = set(map(id, [*prompts, *([] if has_calls else results_of([message]))]))
            if parts := [part for part in message.parts if id(part) not in gone]:
                kept.append(replace(message, parts=parts))
        return kept

    def shorten(self, messages: list[m.ModelMessage]) -> list[m.ModelMessage]:
        """Replaces the newest tool results in the hooks' output with the window's versions, if those are shortened.

        Call this method after the hooks' changes are stored, so that the window contains them.
        """
        events = list(filter(has_results, self.shortened()))
        kept = self.kept()
        # If the hooks have rebuilt the response, their changes to its results could not be found, and are not stored.
        if not events or response_time(messages) != response_time(kept):
            return messages
        results = results_of(kept[after_last_response(kept) :])
        short = {result.tool_call_id: result for result in results if shared.is_shortened(result.content)}
        # A shortened result includes its tool's extra `content`, which is otherwise a prompt after the results.
        originals = (shared.kept_by(FRAMEWORK, event).get("original", {}) for event in events)
        extras = {parse_time(part["timestamp"]) for each in originals for part in each.get("parts", [])[1:]}

        def shortened(request: m.ModelRequest) -> m.ModelRequest:
            parts = [p for p in request.parts if not (isinstance(p, m.UserPromptPart) and p.timestamp in extras)]
            parts = [clone(short.get(p.tool_call_id, p)) if isinstance(p, m.ToolReturnPart) else p for p in parts]
            return replace(request, parts=parts)

        start = after_last_response(messages)
        return [*messages[:start], *(shortened(x) for x in messages[start:] if isinstance(x, m.ModelRequest))]

    def clones(self) -> list[m.ModelMessage]:
        """Returns copies of the messages for the framework. A run reuses them until a hook changes one."""
        old = {} if self.is_rewritten else self._clones
        self._clones = {id(message): old.get(id(message)) or (message, clone(message)) for message in self.kept()}
        return merged(arranged([own for _, own in self._clones.values()], self.conversation_id))

    def forget_clones(self) -> None:
        self._clones = {}

    def _with_times(self, events: list[Json]) -> list[Json]:
        """Restores the timestamps of the events that the server has simplified after a provider rejected a request.

        `with_unstored` needs these timestamps to position system prompts and other parts that are never stored.
        """
        times = {event["seq"]: time_of(event).isoformat() for event in self.events if "to_seq" not in event}
        return [
            event | {"inserted_at": times[event["seq"]]}
            if shared.is_rewritten(event) and event["seq"] in times
            else event
            for event in events
        ]


def response_time(messages: list[m.ModelMessage]) -> datetime | None:
    """Returns the timestamp that identifies the last response."""
    return next((each.timestamp for each in reversed(messages) if isinstance(each, m.ModelResponse)), None)
