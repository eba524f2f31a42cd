"""Rearranges a Pydantic AI request to follow the provider's rules for the order of roles (the window's `Layout`).

Pydantic AI sends each part of a request as a message of its own, so the rules apply to the parts.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import takewhile

from pydantic_ai import messages as m
from pydantic_ai.models import ModelRequestContext

from .._adapters.roles import Layout, opened
from ._framework import with_interrupted_results
from ._messages import FROM_LOG, merged


class Parts:
    """Reads, creates and joins Pydantic AI's messages for `Layout`, which puts roles in the order a provider requires.

    A request with several parts has the role `user` if any part is a user prompt.
    """

    def role(self, message: m.ModelMessage) -> str | None:
        if isinstance(message, m.ModelResponse):
            return "assistant"
        roles = {m.UserPromptPart: "user", m.SystemPromptPart: "system", m.ToolReturnPart: "tool"}
        return next((role for kind, role in roles.items() for part in message.parts if isinstance(part, kind)), None)

    def text(self, message: m.ModelMessage) -> str:
        return str(getattr(message.parts[0], "content", ""))

    def make(self, role: str, text: str) -> m.ModelMessage:
        return m.ModelRequest([m.UserPromptPart(text)]) if role == "user" else m.ModelResponse([m.TextPart(text)])

    def join(self, first: m.ModelMessage, second: m.ModelMessage) -> m.ModelMessage | None:
        if isinstance(first, m.ModelResponse) and isinstance(second, m.ModelResponse):
            return None if first.tool_calls else replace(second, parts=[*first.parts, *second.parts])
        earlier = first.parts[0]
        later = second.parts[0]
        assert isinstance(second, m.ModelRequest)
        assert isinstance(earlier, m.UserPromptPart) and isinstance(later, m.UserPromptPart)
        if isinstance(earlier.content, str) and isinstance(later.content, str):
            return replace(second, parts=[replace(later, content=f"{earlier.content}\n\n{later.content}")])
        return replace(second, parts=[replace(later, content=[*items_of(earlier), *items_of(later)])])


def items_of(prompt: m.UserPromptPart) -> list[m.UserContent]:
    return [prompt.content] if isinstance(prompt.content, str) else list(prompt.content)


def lay_out(request: ModelRequestContext, layout: Layout) -> None:
    if layout.rule is None or (layout.rule == "joined" and not layout.is_cut):
        # Insert a first user message if the provider requires one. For Bedrock, Pydantic AI does that itself.
        if layout.needs_opening and request.model.system != "bedrock":
            request.messages = merged(opened(request.messages, Parts()))
        return
    single: list[m.ModelMessage] = []
    for message in with_interrupted_results(request.messages):
        if isinstance(message, m.ModelRequest):
            single += [replace(message, parts=[part]) for part in message.parts]
        else:
            single.append(message)
    arranged = merged(layout.arrange(single, Parts()))
    if arranged and isinstance(first := arranged[0], m.ModelRequest):
        arranged[0] = replace(first, parts=with_one_prompt(list(first.parts), request))
    request.messages = arranged


def with_one_prompt(parts: list[m.ModelRequestPart], request: ModelRequestContext) -> list[m.ModelRequestPart]:
    """Merges the leading summaries into one system text, and returns the remaining request parts.

    The summaries are appended to the request's instructions, or else to the application's last leading system prompt.
    If there is neither, the summaries become one system prompt.
    """
    leading = takewhile(lambda part: not isinstance(part, m.UserPromptPart), parts)
    prompts = [part for part in leading if isinstance(part, m.SystemPromptPart)]
    summaries = [prompt for prompt in prompts if prompt.timestamp == FROM_LOG]
    own = [prompt for prompt in prompts if prompt.timestamp != FROM_LOG]
    if not summaries:
        return parts
    texts = [summary.content for summary in summaries]
    parameters = request.model_request_parameters
    if parameters.instruction_parts:
        *earlier, last = parameters.instruction_parts
        last = replace(last, content="\n\n".join([last.content, *texts]))
        request.model_request_parameters = replace(parameters, instruction_parts=[*earlier, last])
        return [part for part in parts if part not in summaries]
    host = own[-1] if own else summaries[0]
    joined = replace(host, content="\n\n".join([host.content, *texts] if own else texts))
    return [joined if part is host else part for part in parts if part is host or part not in summaries]
