"""Finds the chat model and its arguments inside the runnable that a graph's node passes to the middleware."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from langchain.agents.middleware import ModelRequest
from langchain_core.language_models import BaseChatModel, LanguageModelInput
from langchain_core.messages import AIMessage
from langchain_core.runnables import Runnable, RunnableConfig, RunnableWithFallbacks
from langchain_core.runnables.base import RunnableBindingBase
from langchain_core.runnables.config import ensure_config, merge_configs
from langchain_core.runnables.configurable import DynamicRunnable

from . import _framework

Model = Runnable[LanguageModelInput, AIMessage]


class BoundModel:
    """A chat model and the wrappers around it, which `bind_tools`, `with_config` and `with_retry` add.

    A configurable model is replaced with the model that `config` selects, so that the window fits that model.
    """

    def __init__(self, model: Any, config: RunnableConfig | None) -> None:
        config = ensure_config(config)
        # The outermost wrapper comes first.
        self._wrappers: list[RunnableBindingBase[Any, Any]] = []
        while not isinstance(model := _framework.configured(model, config), BaseChatModel):
            if isinstance(model, DynamicRunnable):
                own = model.config
                model, config = model.prepare(config)
                model = model.with_config(own) if own else model
            elif isinstance(model, RunnableBindingBase):
                self._wrappers.append(model)
                config = merge_configs(model.config, config)
                model = model.bound
            else:
                raise TypeError(f"`model` must be a chat model, not a {type(model).__name__}. {remedy(model)}")
        self._model = model

    def request(self, messages: Sequence[Any]) -> ModelRequest[Any]:
        """Returns the request that an agent with this model and these tools would pass to its middleware."""
        settings = {name: value for wrapper in reversed(self._wrappers) for name, value in wrapper.kwargs.items()}
        tools = settings.pop("tools", None)
        choice = settings.pop("tool_choice", None)
        return ModelRequest(
            model=self._model, messages=list(messages), tools=tools, tool_choice=choice, model_settings=settings
        )

    def for_request(self, request: ModelRequest[Any]) -> Model:
        """Returns the same wrappers around the model and tools of `request`.

        The class `Call` may have changed both, to turn on prompt caching or to remove the tool that searches other
        chats.
        """
        model: Model = request.model
        for wrapper in reversed(self._wrappers):
            arguments = {name: value for name, value in wrapper.kwargs.items() if name != "tools"}
            if request.tools and "tools" in wrapper.kwargs:
                arguments["tools"] = request.tools
            model = wrapper.model_copy(update={"bound": model, "kwargs": arguments})
        return model


def remedy(runnable: object) -> str:
    if isinstance(runnable, RunnableWithFallbacks):
        return (
            "Each model needs its own window, so pass the first model, and call again with the next one if that fails"
        )
    return "For a chain such as `prompt | model`, pass `model` and `prompt.invoke(state)`"
