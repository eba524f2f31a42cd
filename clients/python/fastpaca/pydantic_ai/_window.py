"""The last window that a run of Pydantic AI has read, as events and as messages."""

from __future__ import annotations

from dataclasses import replace

from pydantic_ai import messages as m

from .._adapters import Chat, guards
from .._adapters import events as shared
from .._adapters.roles import Layout
from .._adapters.tool_parts import has_results
from .._data.cache import clone
from .._model_call.receipts import Receipt, changed, receipt_of
from .._types import Json, ModelCall
from ._framework import FINAL_RESULT
from ._messages import FRAMEWORK, arranged, call_of, converted, merged, time_of, to_messages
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
        # Two caches. `_converted` holds the last converted events and their messages. `_clones` maps the `id()` of each
        # such message to the message and this run's copy of it.
        self._converted: tuple[list[Json], list[m.ModelMessage]] = [], []
        self._clones: dict[int, tuple[m.ModelMessage, m.ModelMessage]] = {}

    def use(self, window: Json) -> None:
        self.events = self._with_times(window["messages"]) if "fallback" in window else window["messages"]
        self.version = window["version"]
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

    def shortened_calls(self) -> set[str]:
        """Returns the call IDs of the tool results that this window has shortened and that no model has seen yet."""
        unseen = guards.unseen(self.kept_events())
        own = [x for x in unseen if x["role"] == "tool" and FRAMEWORK in x["metadata"]]
        calls = {part.get("toolCallId") for x in own if not shared.is_whole(FRAMEWORK, x) for part in x["parts"]}
        kept = self.kept()
        # Check other writers' tool results for the "characters omitted" marker of a shortened text. Unlike this
        # adapter's results, they have no stored digest to compare with.
        foreign = (x for x in kept[after_last_response(kept) :] if x.run_id is None)
        return calls | {call for x in foreign if (call := call_of(x)) and shared.is_shortened(x.parts)}

    def clones(self) -> list[m.ModelMessage]:
        """Returns copies of the messages for the framework. A run reuses them until a hook changes one."""
        old = {} if self.is_rewritten else self._clones
        self._clones = {id(message): old.get(id(message)) or (message, clone(message)) for message in self.kept()}
        return merged(arranged([own for _, own in self._clones.values()], self.conversation_id))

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
