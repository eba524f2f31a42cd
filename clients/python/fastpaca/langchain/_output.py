"""Records the output and the errors of models and tools, through LangChain's callbacks.

After an error, the middleware needs to know whether a model had streamed text or a tool had finished. Its own hooks
cannot tell, because later middleware runs between them and the model or tool.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.tracers.context import register_configure_hook

from ._framework import is_from_chat_model


class Output(BaseCallbackHandler):
    run_inline = True
    # Skip the callback for a chat model's start. Otherwise LangChain would join the whole history into one string for
    # `on_llm_start`.
    ignore_chat_model = True

    def __init__(self) -> None:
        # Whether a model has streamed any output. If so, a retry would send that output to readers twice.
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

    def may_quote(self, error: BaseException) -> bool:
        """Whether an error may quote the request, because it is a model's error or was caused by one."""
        chain = [error]
        for each in chain:
            chain += [cause for cause in (each.__cause__, each.__context__) if cause and cause not in chain]
        is_noted = any(each in chain or (str(each) and str(each) in str(error)) for each in self.errors)
        return is_noted or any(map(is_from_chat_model, chain))


# The `Output` that is currently recording. LangChain adds it to the callbacks of every model or tool that runs,
# including one that later middleware chooses.
watcher: ContextVar[Output | None] = ContextVar("fastpaca_output", default=None)
register_configure_hook(watcher, inheritable=False)
