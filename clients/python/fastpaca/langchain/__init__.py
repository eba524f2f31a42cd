"""Keeps the history of a LangChain agent in Fastpaca, and gives its model the window.

agent = create_agent(model, tools, middleware=[FastpacaMiddleware(fp, context_tokens=200_000)])
agent.invoke({"messages": ["Hello"]}, {"configurable": {"thread_id": "chat-1"}})
"""

from __future__ import annotations

import dataclasses
import functools
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Annotated, Any, TypeVar

from langchain.agents.middleware import (
    AgentMiddleware,
    AgentState,
    ExtendedModelResponse,
    ModelRequest,
    ModelResponse,
    PIIDetectionError,
)
from langchain.agents.middleware.types import PrivateStateAttr, hook_config
from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, SystemMessage
from langchain_core.runnables import RunnableConfig, ensure_config
from langchain_core.tools import BaseTool, StructuredTool
from langgraph.channels.untracked_value import UntrackedValue
from langgraph.errors import GraphBubbleUp
from langgraph.prebuilt.tool_node import ToolCallRequest
from langgraph.pregel import Pregel
from langgraph.runtime import Runtime
from langgraph.types import Command
from typing_extensions import NotRequired, Unpack

from .. import AsyncFastpaca, AsyncReply, Fastpaca, Json, Refused, Reply, Summarise
from .._adapters import Chat, Run, Store
from .._adapters.cancellation import to_the_end
from .._adapters.due import Due
from .._adapters.events import digest
from .._adapters.guards import nothing_left
from .._adapters.langchain_messages import (
    FRAMEWORK,
    MARK,
    NO_INPUT,
    base_of,
    call_ids,
    from_events,
    is_instruction,
    joined,
    paired,
    to_parts,
)
from .._adapters.roles import Layout
from .._adapters.store import store_of
from .._data.messages import is_note
from .._model_call.receipts import changed, receipt_of
from .._recall import other_chats, quotes, this_chat
from .._runtime import Work, finish
from .._types import ConversationOptions, OwnerOption, ReplyOptions
from . import _framework
from ._call import as_requested, describe, places, repaired_state, shape_of, unsafe_steps, with_cache
from ._framework import is_blocking, shown
from ._graph import Graph, Mark, has_input, is_by_hook, listed
from ._guards import Screen, first_states, note_overtaken, restore_input_id
from ._output import Output
from ._parallel import alone
from ._rebuilt import restore_unchanged
from ._roles import Messages
from ._step import Step
from ._tools import ToolCall, ToolResult, calling

__all__ = ["FastpacaMiddleware"]

T = TypeVar("T")
START_HOOKS = ("before_agent", "abefore_agent")
RESPONSE_FIELDS = {field.name for field in dataclasses.fields(ModelResponse)}


class State(AgentState[Any]):
    fastpaca_stored: NotRequired[Annotated[Json, PrivateStateAttr]]
    # The IDs of results that a run's input has followed before any model had seen them.
    fastpaca_overtaken: NotRequired[Annotated[list[str], PrivateStateAttr]]
    # Whether this run has called the model. Checkpoints do not keep it.
    fastpaca_running: NotRequired[Annotated[bool, UntrackedValue, PrivateStateAttr]]


class FastpacaMiddleware(AgentMiddleware[State, Any, Any]):
    """Stores each thread as the conversation `prefix + thread_id`, which is created with `settings`.

    With `context_tokens`, each model call fits that size, including its instructions, tools and output.

    List it first: it then stores messages after other middleware has guarded them, and that middleware gets the window.
    A run's `conversation_metadata`, next to its `thread_id`, is merged into the conversation's metadata.
    Its `owned_by` is metadata that a new conversation gets, and that an existing one must have.
    Its `others` is the metadata of the chats that `recall_others_tool` searches, and implies `owned_by`.
    With `redact_guarded`, a text that a guard masks or blocks after it was stored is also redacted from the log.
    If a guard blocks with an exception of its own, that needs its class in `guard_errors`.
    """

    state_schema = State
    _has_own_start = False

    def __init__(
        self,
        client: Fastpaca | AsyncFastpaca,
        *,
        summarise: Summarise | None = None,
        prefix: str = "",
        redact_guarded: bool = False,
        guard_errors: Sequence[type[Exception]] = (),
        **settings: Unpack[ConversationOptions],
    ) -> None:
        _framework.check()
        errors: list[type[Exception]] = [PIIDetectionError, *guard_errors]
        self._store = Store(client, summarise, settings, prefix, redact_guarded=redact_guarded, guard_errors=errors)

    def __init_subclass__(cls, **options: Any) -> None:
        """If a subclass has a `before_agent` of its own, every run must call that, whether it blocks or not."""
        super().__init_subclass__(**options)
        others = [vars(each) for each in cls.__mro__ if each is not FastpacaMiddleware]
        hooks = {name: next(each[name] for each in others if name in each) for name in START_HOOKS}
        if any(hook is not getattr(AgentMiddleware, name) for name, hook in hooks.items()):
            cls._has_own_start = True
            for name, hook in hooks.items():
                setattr(cls, name, hook)

    def reply(
        self,
        agent: Pregel[Any, Any, Any, Any],
        input: Any,
        config: RunnableConfig,
        *,
        context: Any = None,
        reply_options: ReplyOptions | None = None,
        **options: Unpack[ReplyOptions],
    ) -> Reply:
        """Runs an agent that has this middleware in the background, and streams its text into a reply.

        Returns once the input is stored and the reply has begun. `reply_options` are fields such as `if_replying`,
        which may also be given directly.
        """
        id = self._id(config.get("configurable", {}).get("thread_id"))
        options = (reply_options or {}) | options

        def stream() -> Iterator[str]:
            text = ReplyText(Run(self._store.conversation(id)))
            try:
                for item in agent.stream(input, config, context=context, stream_mode="messages", subgraphs=True):
                    if message := shown(item):
                        if text.is_replaced_by(message):
                            self._store.run_blocking(text.discard())
                        yield message.text
            finally:
                self._store.run_blocking(text.discard())

        self._store.run_blocking(self._check_turn(id, config, options))
        if has_no_input(input):
            due = self._store.run_blocking(Due.read(self._store.conversation(id), FRAMEWORK, options))
            is_late = self._store.run_blocking(due.is_late())
            if is_late and not (input is None and agent.checkpointer and agent.get_state(config).next):
                raise nothing_left(self._store.conversation(id))
            input, options = without_input(agent, input, due), due.claim()
        return self._store.reply_blocking(id, stream, options)

    async def areply(
        self,
        agent: Pregel[Any, Any, Any, Any],
        input: Any,
        config: RunnableConfig,
        *,
        context: Any = None,
        reply_options: ReplyOptions | None = None,
        **options: Unpack[ReplyOptions],
    ) -> AsyncReply:
        """Like `reply`, as a task of the current event loop."""
        id = self._id(config.get("configurable", {}).get("thread_id"))
        options = (reply_options or {}) | options

        async def stream() -> AsyncIterator[str]:
            text = ReplyText(Run(self._store.conversation(id)))
            items: Any = agent.astream(input, config, context=context, stream_mode="messages", subgraphs=True)
            try:
                async for item in items:
                    if message := shown(item):
                        if text.is_replaced_by(message):
                            await self._store.run(text.discard())
                        yield message.text
            finally:
                await items.aclose()
                await self._store.run(text.discard())

        await self._store.run(self._check_turn(id, config, options))
        if has_no_input(input):
            due = await self._store.run(Due.read(self._store.conversation(id), FRAMEWORK, options))
            may_resume = input is None and agent.checkpointer
            if await self._store.run(due.is_late()) and not (may_resume and (await agent.aget_state(config)).next):
                raise nothing_left(self._store.conversation(id))
            input, options = without_input(agent, input, due), due.claim()
        return await self._store.reply(id, stream, options)

    def messages(self, thread_id: object, **owner: Unpack[OwnerOption]) -> list[BaseMessage]:
        """The thread's whole transcript, without notes and rewound or redacted messages."""
        return self._store.run_blocking(self._messages(thread_id, owner))

    async def amessages(self, thread_id: object, **owner: Unpack[OwnerOption]) -> list[BaseMessage]:
        return await self._store.run(self._messages(thread_id, owner))

    def recall_tool(self, max_tokens: int | None = None) -> BaseTool:
        """A tool with which the model searches and reads the run's own thread, including what has left the window."""
        recall = functools.partial(Chat.recall, max_tokens=max_tokens)
        return self._tool(this_chat.NAME, this_chat.DESCRIPTION, this_chat.schema(), recall)

    def recall_others_tool(self, max_tokens: int | None = None) -> BaseTool:
        """A tool with which the model searches the chats that the run's `others` names."""
        self._store.note_others_tool()
        recall = functools.partial(Chat.recall_others, max_tokens=max_tokens)
        return self._tool(other_chats.NAME, other_chats.DESCRIPTION, other_chats.schema(), recall)

    def _tool(self, name: str, description: str, schema: Json, call: Callable[[Chat, Json], Work[str]]) -> BaseTool:
        def work(arguments: Json) -> Work[str]:
            of_run = self._store.configured(ensure_config())
            return call(self._store.conversation(self._id(of_run.get("thread_id")), of_run), arguments)

        async def coroutine(**arguments: Any) -> str:
            return await self._store.run(work(arguments))

        return StructuredTool(
            name=name,
            description=description,
            args_schema=schema,
            func=lambda **arguments: self._store.run_blocking(work(arguments)),
            coroutine=coroutine,
        )

    @hook_config(can_jump_to=["end"])
    def before_agent(self, state: State, runtime: Runtime[Any]) -> Json | None:
        """Makes a message that no run has brought the input of a run that has none, once the guards have passed it."""
        if not (step := self._start(state, runtime)):
            return note_overtaken(state["messages"])
        start = Start(step, state, blocks=True)
        with self._storing(step):
            if not self._store.run_blocking(start.begin()):
                return None
            finish(start.screen.run())
            return self._store.run_blocking(start.end())

    @hook_config(can_jump_to=["end"])
    async def abefore_agent(self, state: State, runtime: Runtime[Any]) -> Json | None:
        if not (step := self._start(state, runtime)):
            return note_overtaken(state["messages"])
        start = Start(step, state, blocks=False)
        with self._storing(step):
            if not await self._store.run(start.begin()):
                return None
            await start.screen.run()
            return await self._store.run(start.end())

    def wrap_model_call(
        self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], ModelResponse[Any]]
    ) -> ModelResponse[Any] | ExtendedModelResponse[Any]:
        if not (step := self._step(repaired_state(request), request.runtime)):
            return handler(request)
        call = Call(step, request, self._store, blocks=True)
        run = self._store.run_blocking
        with self._storing(step):
            if run(call.begin()):
                finish(call.screen.run())
                if refusal := run(call.after_guards()):
                    return run(call.end(refusal))
            attempt: ModelRequest[Any] | None = run(call.first())
            while attempt is not None:
                try:
                    with call.output.watching():
                        response = handler(attempt)
                except Exception as error:
                    attempt = run(call.retry(error))
                else:
                    return run(call.end(response))
            raise call.error()

    async def awrap_model_call(
        self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], Awaitable[ModelResponse[Any]]]
    ) -> ModelResponse[Any] | ExtendedModelResponse[Any]:
        if not (step := self._step(repaired_state(request), request.runtime)):
            return await handler(request)
        call = Call(step, request, self._store, blocks=False)
        run = self._store.run
        with self._storing(step):
            if await run(call.begin()):
                await call.screen.run()
                if refusal := await run(call.after_guards()):
                    return await run(call.end(refusal))
            attempt: ModelRequest[Any] | None = await run(call.first())
            while attempt is not None:
                try:
                    with call.output.watching():
                        response = await handler(attempt)
                except Exception as error:
                    attempt = await run(call.retry(error))
                else:
                    return await run(call.end(response))
            raise call.error()

    def wrap_tool_call(self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], ToolResult]) -> ToolResult:
        if not (step := self._step(request.state, request.runtime)):
            return handler(request)
        call = ToolCall(step, request)
        run = self._store.run_blocking
        with self._storing(step):
            try:
                if (stored := run(call.begin())) is not None:
                    return stored
                with call.running():
                    try:
                        result = handler(request)
                    except Exception as error:
                        run(call.save_blocked(error))
                        raise
                    return run(call.save(result))
            finally:
                run(call.end())

    async def awrap_tool_call(
        self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], Awaitable[ToolResult]]
    ) -> ToolResult:
        if not (step := self._step(request.state, request.runtime)):
            return await handler(request)
        call = ToolCall(step, request)
        run = self._store.run

        async def call_tool() -> ToolResult:
            with call.running():
                try:
                    result = await handler(request)
                except Exception as error:
                    await to_the_end(run(call.save_blocked(error)))
                    raise
                return await to_the_end(run(call.save(result)))

        with self._storing(step):
            try:
                if (stored := await to_the_end(run(call.begin()))) is not None:
                    return stored
                # Cancelling does not stop a tool on a thread, so its result is still to come.
                return await (to_the_end(call_tool()) if is_blocking(request.tool) else call_tool())
            finally:
                await to_the_end(run(call.end()))

    def after_agent(self, state: State, runtime: Runtime[Any]) -> None:
        if step := self._step(state, runtime):
            with self._storing(step, is_end=True):
                self._store.run_blocking(save_end(step, state))

    async def aafter_agent(self, state: State, runtime: Runtime[Any]) -> None:
        if step := self._step(state, runtime):
            with self._storing(step, is_end=True):
                await self._store.run(save_end(step, state))

    def _id(self, thread: object) -> str:
        if thread is None:
            raise ValueError("name the conversation, as in invoke(..., {'configurable': {'thread_id': 'chat-1'}})")
        return self._store.id_of(thread)

    @contextmanager
    def _storing(self, step: Step, *, is_end: bool = False) -> Iterator[None]:
        """Surrounds each hook that stores messages."""
        with alone(step.chat.id, step.graph.messages, is_end=is_end), self._store.outage(step.chat.id).shared():
            yield

    def _start(self, state: State, runtime: Runtime[Any]) -> Step | None:
        """The first step of a run without input, if the agent has guards."""
        if self._has_own_start:
            return None
        _framework.discount_step()
        first_states[_framework.current_run()] = dict(state)
        is_due = not has_input(state["messages"]) and _framework.hooks("before_agent", "before_model")
        if not (step := self._step(state, runtime) if is_due else None):
            _framework.hide_step()
        return step

    def _step(self, state: Mapping[str, Any], runtime: Any) -> Step | None:
        """`None` in a subagent."""
        id = self._id(runtime.execution_info and runtime.execution_info.thread_id)
        if calling.get() == id:
            return None
        checkpointer = _framework.checkpointer()
        saver = store_of(checkpointer)
        if saver and saver.prefix == self._store.prefix and not saver.keeps_messages:
            # The saver writes first. It would create the conversation without the middleware's settings.
            raise ValueError("pass the middleware to the checkpointer instead of the client: FastpacaSaver(middleware)")
        before_hooks: Sequence[BaseMessage] = ()
        if not (state.get("fastpaca_running") or self._has_own_start):
            before_hooks = first_states.get(_framework.current_run(), state)["messages"]
            restore_unchanged(state["messages"], before_hooks)
            restore_input_id(state["messages"], before_hooks)
        of_run = self._store.configured(ensure_config())
        metadata = of_run.get("conversation_metadata")
        return Step(self._store.conversation(id, of_run), Graph(id, state, bool(checkpointer), before_hooks), metadata)

    async def _check_turn(self, id: str, config: RunnableConfig, options: ReplyOptions) -> None:
        """Rejects a run before the graph starts. A checkpointer would keep its input, and pass it to a later run."""
        await self._store.conversation(id, self._store.configured(config)).check_owner(creates=True)
        if options.get("if_replying") not in (None, "reject"):
            return
        try:
            replies = [reply["id"] for reply in (await self._store.conversation(id).read("replies"))["replies"]]
        except Refused as rejection:
            if rejection.code != "not_found":
                raise
            return
        if replies:
            raise Refused(409, {"error": "replying", "message": f"{id!r} has an open reply", "replies": replies})

    async def _messages(self, thread: object, owner: OwnerOption) -> list[BaseMessage]:
        chat = self._store.conversation(self._id(thread), owner)
        return listed(chat.id, [event async for event in chat.events(include_taken_back=False) if not is_note(event)])


def has_no_input(input: Any) -> bool:
    return input is None or (isinstance(input, dict) and not input.get("messages", True))


def without_input(agent: Pregel[Any, Any, Any, Any], input: Any, due: Due) -> Any:
    """`None` only resumes a graph, which would leave a due message without a reply."""
    if not due.is_waiting:
        return input
    # Hooks expect the state to have a message.
    return (input or {}) | {"messages": [] if agent.checkpointer else [HumanMessage("", id=NO_INPUT)]}


async def save_end(step: Step, state: State) -> None:
    """A hook that responds in the model's place, as at a limit, may have kept later guards from a waiting message."""
    step.leaves_waiting = (
        any(map(is_by_hook, step.graph.messages[-1:])) and await Screen(step, state, blocks=False).find()
    )
    await step.save_end()


class Start:
    """The beginning of a run without input."""

    def __init__(self, step: Step, state: State, *, blocks: bool) -> None:
        self._step = step
        self.screen = Screen(step, state, blocks=blocks)

    async def begin(self) -> bool:
        """Returns whether `screen` has to run."""
        if not await self.screen.find() or await self._step.ends_unsaved():
            _framework.hide_step()
            return False
        # This takes the turn, before an edit changes the version by which one of several workers gets it.
        self._step.calls_model = True
        await self._step.save()
        if self._step.has_gone_back:
            await self.screen.find()
        await self.screen.read_history()
        return True

    async def end(self) -> Json:
        """The update of the graph's state."""
        if refusal := await self.screen.carry_out():
            return {"messages": refusal, "jump_to": "end"}
        _framework.hide_step()
        return {"messages": await self.screen.newest()}


# For each run: the references to other chats whose expansion has failed.
unavailable_in: weakref.WeakKeyDictionary[object, set[str]] = weakref.WeakKeyDictionary()


class Call:
    """One call of the model."""

    def __init__(self, step: Step, request: ModelRequest[Any], store: Store, *, blocks: bool) -> None:
        self._step = step
        self._request = request
        self._store = store
        self._system: list[BaseMessage] = [request.system_message] if request.system_message else []
        self._system += [message for message in request.messages if is_instruction(message)]
        self._described = describe(request, self._system, store.context_tokens)
        self.recovery = step.chat.recovery()
        self.output = Output()
        self.screen = Screen(step, request.state, blocks=blocks)
        self._window: Json = {}
        self._receipt: str | None = None
        self._mark: Mark = {}
        self._unavailable = unavailable_in.setdefault(_framework.current_run(), set()) if store.has_others else set()
        self._sent: list[Any] = []
        self._sent_count = 0

    async def begin(self) -> bool:
        """Saves the graph's messages, and reads the window. Returns whether `screen` has to run."""
        self._window = await self._save_and_read()
        if is_due := await self.screen.find(self._window["messages"]):
            await self.screen.read_history(self._window)
        return is_due

    async def after_guards(self) -> ModelResponse[Any] | None:
        """If no model may be called, raises the guards' error, or returns their own response."""
        refusal = await self.screen.carry_out()
        self._window = await self._read()
        self._step.is_at(self._window["version"])
        self._mark = self._step.mark(self._window["messages"])
        return ModelResponse(refusal) if refusal else None

    async def first(self) -> ModelRequest[Any]:
        return await self._with(self._window)

    async def _save_and_read(self) -> Json:
        step = self._step
        await step.check_not_empty()
        step.calls_model = True
        step.chat.count_for(self._described["model"])
        if step.reply is None and step.may_be_saved():
            # `save` tells why a conversation is gone.
            with suppress(Refused):
                if step.is_saved_in(window := await self._read()):
                    return window
        await step.save()
        return await self._read()

    async def retry(self, error: Exception) -> ModelRequest[Any] | None:
        """A shorter or plainer request, or `None` if there is none that could help, or readers have output."""
        skips = unsafe_steps(self._request.messages, self._step.graph)
        shape = shape_of(self._system)
        window = await self._step.chat.retry(self.recovery, error, self._receipt, self._described, shape, skips=skips)
        return await self._with(window) if window and not self.output.has_begun else None

    def error(self) -> Exception:
        """Once no attempt is left. A checkpointer stores it, unless it only pauses the graph."""
        error = self.recovery.error
        may_quote = self._step.chat.has_sent_excerpts and quotes.may_quote(error, self.output.errors)
        return quotes.concealed(error) if may_quote and not isinstance(error, GraphBubbleUp) else error

    async def end(self, response: ModelResponse[Any]) -> MarkedResponse:
        await self.recovery.succeeded()
        # A stopped run must write no checkpoint: that would hide those of the runs since the stop.
        await self._step.check()
        if added := self._sent[self._sent_count :]:
            # LangChain takes what middleware appends to the request's own list into the graph's state.
            self._request.messages.extend(added)
            self._mark |= await self._step.extend(added)
            self._mark["window"] = changed(self._mark["window"])
        result = list(response.result)
        # Later middleware may have made a message of the provider's error.
        for quote in filter(None, map(str, self.output.errors if self._step.chat.has_sent_excerpts else ())):
            for message in result:
                if quote in message.text:
                    message.content = message.text.replace(quote, quotes.OMITTED)
        if result:
            mark = self._mark if call_ids(result[0]) else self._mark | {"unguarded": digest(to_parts(result[0]))}
            metadata = {**result[0].response_metadata, MARK: mark}
            result[0] = result[0].model_copy(update={"response_metadata": metadata})
        update = {"fastpaca_stored": self._mark, "fastpaca_running": True}
        return MarkedResponse(dataclasses.replace(response, result=result), Command(update=update))

    async def _read(self) -> Json:
        return await self._step.chat.read_window(self._described, shape_of(self._system))

    async def _with(self, window: Json) -> ModelRequest[Any]:
        chat = self._step.chat
        system, messages = await self._messages(window)
        expansion = chat.expansion(places, window["messages"], self._unavailable)
        if await expansion.needs_new_window(messages) and (again := await chat.read_again(window["version"])):
            system, messages = await self._messages(again)
        self._sent = await expansion.of(messages)
        self._sent_count = len(self._sent)
        request = self._request.override(system_message=system, messages=self._sent)
        return with_cache(request, self._store.cache_ttl) if self._store.context_tokens else request

    async def _messages(self, window: Json) -> tuple[SystemMessage | None, list[Any]]:
        step = self._step
        step.chat.check_budget(window.get("over_budget"))
        await step.check_turn(window["messages"])
        stored = from_events(window["messages"])
        messages = [message for message in stored if base_of(type(message)) is not SystemMessage]
        system = joined(self._system + [message for message in stored if base_of(type(message)) is SystemMessage])
        requested = as_requested(messages, self._request.messages, step.graph)
        receipt = changed(receipt_of(window)) if requested is not messages else receipt_of(window)
        self._receipt = window.get("receipt")
        self._mark = step.mark(window["messages"]) | {"model": self._described["model"], "window": receipt}
        return system, Layout.of(window).arrange(paired(requested, step.graph.messages), Messages())


class MarkedResponse(ExtendedModelResponse[Any]):
    """Also has the fields of a `ModelResponse`, which a subclass expects from `super().wrap_model_call`."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self.model_response, name) if name in RESPONSE_FIELDS else super().__getattribute__(name)

    def __setattr__(self, name: str, value: Any) -> None:
        object.__setattr__(self.model_response if name in RESPONSE_FIELDS else self, name, value)


class ReplyText:
    """Keeps text out of the log that is no finished message: that of a retried, failed, blocked or paused call."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._message: str | None = None

    def is_replaced_by(self, message: AIMessage) -> bool:
        previous = self._message
        self._message = message.id
        return previous not in (None, message.id)

    async def discard(self) -> None:
        if self._run.has_unsaved_text:
            # After a stop, the server has stored the text.
            with suppress(Refused):
                await self._run.discard_text()
