"""Notices what a model or a tool has put out before an error, which later middleware keeps from our own hooks."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.tracers.context import register_configure_hook


class Output(BaseCallbackHandler):
    run_inline = True
    # Otherwise LangChain would join the whole history into one text for `on_llm_start`.
    ignore_chat_model = True

    def __init__(self) -> None:
        # Whether a model has streamed. Readers would get that twice if its call were repeated.
        self.has_begun = False
        self.results: list[object] = []
        self.errors: list[BaseException] = []

    def on_llm_error(self, error: BaseException, **details: Any) -> None:
        self.errors.append(error)

    def on_tool_end(self, output: Any, **details: Any) -> None:
        self.results.append(output)

    def on_llm_new_token(self, token: Any, **details: Any) -> None:
        self.has_begun |= bool(token)

    def on_stream_event(self, event: Any, **details: Any) -> None:
        self.has_begun |= event.get("event") == "content-block-delta"


# LangChain adds its value to the callbacks of any model or tool, including one that later middleware chooses.
watcher: ContextVar[Output | None] = ContextVar("fastpaca_output", default=None)
register_configure_hook(watcher, inheritable=False)
