"""Runs three short chats against a real model. Reports rejections, the error of our counts and the use of the cache.

    ANTHROPIC_API_KEY=... make test-provider MODEL=claude-sonnet-5-5
    OPENAI_API_KEY=... make test-provider MODEL=gpt-5.6
    OPENAI_BASE_URL=http://localhost:8080/v1 OPENAI_API_KEY=none make test-provider MODEL=local

A hosted provider bills these calls, so no test or workflow runs this against one. It exits with 1 if the provider has
rejected a request, even one that was recovered from, and with 3 if it has stopped at its ceiling.
"""

import argparse
import json
import os
import random
import statistics
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import anthropic
import openai
from fastpaca import Conversation, Fastpaca, Refused
from fastpaca._data.formats import read_response
from script import SENTENCES
from tool_calls import calls_in, result_messages, tool_definition

INSTRUCTIONS = "You work in a warehouse. Look up each crate that the user names, and reply in one sentence."
# A model that keeps calling tools must not use up the ceiling in one turn.
ROUNDS_MAX = 3
# What a provider may add to a request, such as its own instructions for tools.
OVERHEAD_TOKENS = 1_000
PROVIDER_ERRORS = (anthropic.APIError, openai.APIError)


class CeilingReached(Exception):
    pass


@dataclass
class Usage:
    input: int
    cached: int
    output: int


@dataclass
class Report:
    """What happened in one chat."""

    usages: list[Usage] = field(default_factory=list)
    # Our estimate of each request's input, relative to the billed input: 0.1 is 10% too high.
    count_errors: list[float] = field(default_factory=list)
    rejections: list[str] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    tool_calls: int = 0
    cuts: int = 0
    summaries: int = 0

    def __str__(self) -> str:
        lines = [
            f"{len(self.usages)} calls, {self.tool_calls} tool calls, {self.cuts} cuts, {self.summaries} summaries"
        ]
        if errors := self.count_errors:
            median = statistics.median(errors)
            lines.append(f"our counts: median {median:+.1%}, from {min(errors):+.1%} to {max(errors):+.1%}")
        if billed := sum(usage.input for usage in self.usages):
            cached = sum(usage.cached for usage in self.usages)
            lines.append(f"read from the cache: {cached / billed:.0%} of {billed:,} input tokens")
        lines.append(f"{len(self.rejections)} rejections, {len(self.failures)} failed turns")
        lines += [f"rejected: {error}" for error in self.rejections] + [f"failed: {error}" for error in self.failures]
        return "\n".join(f"  {line}" for line in lines)


@dataclass
class Model:
    """Calls the provider with its own SDK, and never spends more than `tokens_max`."""

    client: anthropic.Anthropic | openai.OpenAI
    name: str
    format: Any
    context_tokens: int
    output_tokens: int
    tokens_max: int
    spent_tokens: int = 0

    def call(self, request: dict[str, Any]) -> tuple[Any, Usage]:
        # No token is shorter than a byte, so this holds even if our counts are wrong.
        most = len(json.dumps(request)) + OVERHEAD_TOKENS + self.output_tokens
        if self.spent_tokens + most > self.tokens_max:
            raise CeilingReached
        try:
            response, usage = self.send(request | {"model": self.name})
        except (anthropic.APIConnectionError, openai.APIConnectionError):
            # The provider may have run the call.
            self.spent_tokens += most
            raise
        self.spent_tokens += usage.input + usage.output or most
        return response, usage

    def send(self, request: dict[str, Any]) -> tuple[Any, Usage]:
        client = self.client
        if isinstance(client, anthropic.Anthropic):
            response = client.messages.create(max_tokens=self.output_tokens, **request)
            usage = response.usage
            cached = usage.cache_read_input_tokens or 0
            billed = usage.input_tokens + cached + (usage.cache_creation_input_tokens or 0)
            return response, Usage(billed, cached, usage.output_tokens)
        if self.format == "openai-responses":
            include: Any = ["reasoning.encrypted_content"]
            response = client.responses.create(
                max_output_tokens=self.output_tokens, store=False, include=include, **request
            )
            names = ("input_tokens", "input_tokens_details", "output_tokens")
        else:
            response = client.chat.completions.create(max_completion_tokens=self.output_tokens, **request)
            names = ("prompt_tokens", "prompt_tokens_details", "completion_tokens")
        # A compatible server may leave out any of these.
        billed, details, output = (getattr(response.usage, name, None) or 0 for name in names)
        return response, Usage(billed, getattr(details, "cached_tokens", None) or 0, output)


class Chat:
    def __init__(self, fp: Fastpaca, id: str, model: Model) -> None:
        self.fp = fp
        self.model = model
        self.report = Report()
        self.random = random.Random(id)
        self.tools = [tool_definition(model.format, "look_up", "Returns the record of a crate.")]
        self.handle = self.open(id)
        self.cut_version: int | None = None

    def open(self, id: str, summarise: Callable[[str], str] | None = None) -> Conversation[Any]:
        return self.fp.conversation(
            id,
            self.model.format,
            model=self.model.name,
            context_tokens=self.model.context_tokens,
            output_tokens=self.model.output_tokens,
            summarise=summarise,
        )

    def prose(self) -> str:
        """About a twentieth of the context, so that it is cut within a chat."""
        return " ".join(self.random.choices(SENTENCES, k=self.model.context_tokens // 300))

    def ask(self) -> None:
        crate = f"C-{self.random.randrange(1_000)}"
        self.handle.append({"role": "user", "content": f"{self.prose()} Look up crate {crate}. What is its serial?"})
        self.respond()

    def respond(self) -> None:
        try:
            for _ in range(ROUNDS_MAX):
                messages, _ = read_response(self.complete(), self.model.format)
                calls = calls_in([message.to_dict() for message in messages])
                if not calls:
                    return
                self.report.tool_calls += len(calls)
                results = {id: f"{self.prose()} Its serial is SN{self.random.randrange(10**8)}." for id, _ in calls}
                self.handle.append(result_messages(self.model.format, results))
        except (*PROVIDER_ERRORS, Refused) as error:
            self.report.failures.append(f"{error!s:.500}")

    def complete(self) -> Any:
        window = self.handle.window(format=self.model.format, instructions=INSTRUCTIONS, tools=self.tools)
        self.report.cuts += window.get("cut_version") not in (None, self.cut_version)
        self.cut_version = window.get("cut_version")
        rejections = len(self.report.rejections)
        response = self.handle.complete(
            lambda request: self.call(request | {"tools": self.tools}), INSTRUCTIONS, tools=self.tools
        )
        # After a rejection, the provider has billed another request than this window's.
        if len(self.report.rejections) == rejections and (billed := self.report.usages[-1].input):
            self.report.count_errors.append(window["input_tokens"] / billed - 1)
        return response

    def call(self, request: dict[str, Any]) -> Any:
        try:
            response, usage = self.model.call(request)
        except (anthropic.APIStatusError, openai.APIStatusError) as error:
            self.report.rejections.append(f"{error!s:.500}")
            raise
        self.report.usages.append(usage)
        return response

    def summarise(self) -> None:
        def write(prompt: str) -> str:
            key = "input" if self.model.format == "openai-responses" else "messages"
            response = self.call({key: [{"role": "user", "content": prompt}]})
            self.report.summaries += 1
            if self.model.format == "anthropic":
                return "".join(block.text for block in response.content if block.type == "text")
            return str(response.output_text if key == "input" else response.choices[0].message.content)

        try:
            self.open(self.handle.id, write).summarise()
        except (*PROVIDER_ERRORS, Refused) as error:
            self.report.failures.append(f"{error!s:.500}")

    def questions(self) -> list[int]:
        events = self.handle.events(include_taken_back=False)
        return [event["seq"] for event in events if "What is its serial?" in json.dumps(event["parts"])]


def with_cuts(chat: Chat) -> None:
    for _ in range(10):
        chat.ask()


def with_summaries(chat: Chat) -> None:
    for _ in range(10):
        chat.ask()
        chat.summarise()


def with_changes(chat: Chat) -> None:
    """Regenerates a reply, returns to its first version, edits the first question, and continues in a fork."""
    chat.ask()
    chat.ask()
    first_version = chat.handle.get()["last_seq"]
    chat.handle.rewind(chat.questions()[-1])
    chat.respond()
    chat.handle.switch(first_version)
    chat.ask()
    chat.handle.edit(chat.questions()[0], {"role": "user", "content": "Look up crate C-1. What is its serial?"})
    chat.ask()
    chat.handle = chat.open(chat.handle.fork(f"{chat.handle.id}-fork").id)
    chat.ask()


def format_of(model: str) -> str:
    return (
        "anthropic" if model.startswith("claude") else "openai-responses" if model.startswith("gpt") else "openai-chat"
    )


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model")
    parser.add_argument(
        "--format", choices=["anthropic", "openai-responses", "openai-chat"], help="default: by the name"
    )
    parser.add_argument("--tokens-max", type=int, default=400_000, help="the ceiling on input and output together")
    parser.add_argument("--context-tokens", type=int, default=12_000, help="how much of the context to use")
    options = parser.parse_args(arguments)
    format = options.format or format_of(options.model)
    if not os.environ.get(key := "ANTHROPIC_API_KEY" if format == "anthropic" else "OPENAI_API_KEY"):
        parser.error(f"set {key}")
    # The SDKs' own retries would spend tokens unseen.
    client = anthropic.Anthropic(max_retries=0) if format == "anthropic" else openai.OpenAI(max_retries=0)
    output_tokens = options.context_tokens // 8
    model = Model(client, options.model, format, options.context_tokens, output_tokens, options.tokens_max)
    print(f"{model.name} as {format} at {client.base_url}: at most {model.tokens_max:,} tokens in all", flush=True)

    status = 0
    with Fastpaca.embedded() as fp:
        for run in (with_cuts, with_summaries, with_changes):
            chat = Chat(fp, run.__name__, model)
            try:
                run(chat)
            except CeilingReached:
                status = status or 3
                print("Stopped, because the next call could exceed the ceiling.")
                break
            finally:
                print(f"\nA chat {run.__name__.replace('_', ' ')}:\n{chat.report}", flush=True)
                status = 1 if chat.report.rejections or chat.report.failures else status
    print(f"\nSpent {model.spent_tokens:,} tokens.")
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
