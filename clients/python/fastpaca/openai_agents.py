"""Keeps a session of the OpenAI Agents SDK in Fastpaca, and gives its model the window.

session = FastpacaSession("chat-1", fp, token_budget=50_000)
await Runner.run(agent, "Hello", session=session, run_config=session.run_config())
"""

from __future__ import annotations

from contextlib import aclosing
from typing import Any, cast

from agents import RunConfig, SessionSettings, TResponseInputItem
from agents.memory import SessionABC
from agents.run import CallModelData, ModelInputData

from . import AsyncFastpaca, Fastpaca, Json, Refused, Summarise
from . import _adapters as shared
from ._conversation import is_note

__all__ = ["FastpacaSession"]

# What the server adds to a message.
STORED_FIELDS = {"seq", "to_seq", "parts", "metadata", "token_count", "inserted_at", "created_at", "taken_back"}


class FastpacaSession(SessionABC):
    """Stores each item as an event of the conversation `session_id`, which is created with `settings`.

    Do not wrap it in `OpenAIResponsesCompactionSession`, which would erase the log. Pass `summarise` instead.
    """

    def __init__(
        self,
        session_id: str,
        client: Fastpaca | AsyncFastpaca,
        *,
        summarise: Summarise | None = None,
        session_settings: SessionSettings | Json | None = None,
        **settings: Any,
    ) -> None:
        self.session_id = session_id
        self.session_settings = SessionSettings().resolve(session_settings)
        self._store = shared.Store(client, summarise, settings)
        self._chat = self._store.conversation(session_id)

    async def get_items(self, limit: int | None = None) -> list[TResponseInputItem]:
        """The window's items. With a limit, the newest items that were not popped."""
        if limit is None and self.session_settings:
            limit = self.session_settings.limit
        return to_items(await self._store.run(self._window() if limit is None or limit < 0 else self._newest(limit)))

    async def add_items(self, items: list[TResponseInputItem]) -> None:
        # A format would deduplicate by ID, but some model providers give all their items the same one.
        for start in range(0, len(items), shared.EVENTS_MAX):
            await self._store.run(self._chat.append(items[start : start + shared.EVENTS_MAX]))

    async def pop_item(self) -> TResponseInputItem | None:
        """Rewinds the newest item, which stays in the log."""
        return await self._store.run(self._pop())

    async def clear_session(self) -> None:
        """Erases the conversation, and creates an empty one."""
        await self._store.run(self._clear())

    def run_config(self, **options: Any) -> RunConfig:
        """A `RunConfig` that also keeps a long run within the budget. It overrides the input filters of handoffs."""
        return RunConfig(call_model_input_filter=self._filter, **options)

    async def _filter(self, call: CallModelData[Any]) -> ModelInputData:
        # Only tool results are sure to be saved by now: a streamed run saves its user message after this call.
        last = cast(Json, call.model_data.input[-1]) if call.model_data.input else {}
        if not str(last.get("type")).endswith("_output"):
            return call.model_data
        items = cast(list[Json], to_items(await self._store.run(shared.fitting_window(self._chat))))
        if not any(item.get("type") == last["type"] and item.get("call_id") == last.get("call_id") for item in items):
            return call.model_data
        # The SDK removes its own fields from a session's items, but not from a filter's.
        items = [
            {k: v for k, v in item.items() if not k.startswith("_agents_") and k != "created_by"} for item in items
        ]
        return ModelInputData(cast(list[TResponseInputItem], items), call.model_data.instructions)

    async def _window(self) -> list[Json]:
        # `over_budget` is no error here: it is about the previous run, and this one brings a new user message.
        try:
            return cast(list[Json], (await self._chat.window())["messages"])
        except Refused as rejection:
            if rejection.code != "not_found":
                raise
            return []

    async def _newest(self, limit: int) -> list[Json]:
        newest: list[Json] = []
        events = self._chat.events(order="desc", include_taken_back=False, limit=min(limit + 1, shared.EVENTS_MAX))
        async with aclosing(events):
            async for event in events:
                if len(newest) == limit:
                    break
                if not is_note(event):
                    newest.append(event)
        return newest[::-1]

    async def _pop(self) -> TResponseInputItem | None:
        while await self._newest(1) and (events := (await self._chat.rewind(-1))["events"]):
            if not is_note(events[0]):
                return cast(TResponseInputItem, to_item(events[0], {}))
        return None

    async def _clear(self) -> None:
        try:
            await self._chat.erase()
        except Refused as rejection:
            if rejection.code != "not_found":
                raise
        await self._store.client.put(self.session_id, **self._store.settings)


def to_items(events: list[Json]) -> list[TResponseInputItem]:
    calls: dict[str, str] = {}
    items = []
    for event, following in zip(events, [*events[1:], None], strict=False):
        item = to_item(event, calls)
        if "call_id" in item and str(item.get("type")).endswith("_call"):
            calls[item["call_id"]] = item["type"]
        # OpenAI rejects reasoning whose reply is gone, such as a redacted one.
        if item.get("type") != "reasoning" or following is None or following["role"] == "assistant":
            items.append(cast(TResponseInputItem, item))
    return items


def to_item(event: Json, calls: dict[str, str]) -> Json:
    """Undoes the stored form. `calls` has the type of each earlier tool call."""
    parts: list[Json] = event["parts"]
    if event.get("erased"):
        call = parts[0].get("tool_use_id", "")
        return {"type": f"{calls.get(call, 'function_call')}_output", "call_id": call, "output": "erased"}
    if event.get("sent_as") == "item":
        return parts[0]
    item = {name: value for name, value in event.items() if name not in STORED_FIELDS and not name.startswith("sent_")}
    return item | {"content": parts if event.get("sent_as") == "content" else shared.text_of(parts)}
