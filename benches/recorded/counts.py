"""Compares the `input_tokens` of windows with the input that providers billed in recorded calls.

    python benches/recorded/counts.py URL GIT_DIR...

Each call becomes a conversation. If it continues an earlier call, the reply in its messages gets that call's usage.
The conversations expire after ten minutes. Needs PyYAML. docs/tokens.md names the repositories, and has the results.
"""

import json
import math
import re
import sys
import uuid
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby, product
from typing import Any, NamedTuple
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from cassettes import Call, Json, calls

PROVIDERS = {"OpenAI": r"^(openai/)?(gpt-(?!oss)|o\d)", "Claude": "claude-", "Gemini": "gemini-"}
# Matches the keys and types of a response in which the provider ran a tool, and so read its input several times.
PROVIDER_TOOLS = re.compile(
    r'"(server_tool_use|mcp_tool_use|mcp_list_tools|(web_search|file_search|code_interpreter|image_generation|mcp)_call'
    r'|url_citation|compaction)"[,}]|"execution": "server"|"(executableCode|executed_tools|toolUsePromptTokenCount'
    r'|webSearchQueries|search_results|web_search_requests)": [^0n]'
)
STATE_AT_PROVIDER = ("previous_response_id", "conversation", "cachedContent", "mcp_servers")
FILES = re.compile(r'"(inline_?[dD]ata|file_?[dD]ata|image|image_url|document|file|input_(image|file|audio)|video\w*)"')


class Result(NamedTuple):
    call: Call
    group: str
    billed: int
    estimate: int

    @property
    def error(self) -> float:
        return self.estimate / self.billed - 1


def first(source: Any, *paths: str) -> Any:
    """The first of these dotted paths that has a value."""
    for path in paths:
        value = source
        for key in path.split("."):
            value = value.get(key) if isinstance(value, dict) else None
        if value:
            return value
    return None


def usage_of(call: Call) -> Json:
    paths = ("usage", "usageMetadata", "message.usage", "response.usage", "x_groq.usage")
    usages = (first(event, *paths) or {} for event in call.response)
    return {key: value for usage in usages for key, value in usage.items() if value is not None}


def billed(usage: Json) -> int:
    apart = "input_tokens cache_read_input_tokens cache_creation_input_tokens"
    apart += " inputTokens cacheReadInputTokens cacheWriteInputTokens"
    return int(first(usage, "prompt_tokens", "promptTokenCount") or sum(usage.get(key, 0) for key in apart.split()))


def messages_of(call: Call) -> list[Json]:
    messages = first(call.request, "messages", "input", "contents") or []
    return [{"role": "user", "content": messages}] if isinstance(messages, str) else list(messages)


def preamble_of(call: Call) -> Json:
    paths = {
        "instructions": "system instructions systemInstruction system_instruction",
        "tools": "tools functions toolConfig.tools",
        "tool_choice": "tool_choice function_call toolConfig.toolChoice toolConfig.functionCallingConfig",
        "output_schema": "response_format text.format output_config.format output_format outputConfig.textFormat"
        " generationConfig.responseSchema generationConfig.responseJsonSchema generationConfig.response_schema",
    }
    return {name: value for name, where in paths.items() if (value := first(call.request, *where.split()))}


def is_reply(message: Json) -> bool:
    if "role" in message:
        return message["role"] in ("assistant", "model")
    return not message.get("type", "_output").endswith(("_output", "_response"))


def content(messages: list[Json]) -> str:
    """The messages without cache breakpoints, which move from one call to the next."""
    return re.sub(r'(, )?("cache_control": \{[^}]*\}|\{"cachePoint": \{[^}]*\}\})', "", json.dumps(messages))


def reply_end(earlier: Call, call: Call) -> int | None:
    """If `call` continues `earlier`, the index of the last message of the reply to that."""
    before = messages_of(earlier)
    messages = messages_of(call)
    if earlier.model != call.model or content(before) != content(messages[: len(before)]):
        return None
    length = next((n for n, message in enumerate(messages[len(before) :]) if not is_reply(message)), 0)
    return len(before) + length - 1 if length else None


def why_left_out(call: Call) -> str | None:
    if not billed(usage_of(call)):
        return "the recording has no usage"
    if first(call.request, *STATE_AT_PROVIDER):
        return "the provider holds a part of the input"
    if PROVIDER_TOOLS.search(json.dumps(call.response)):
        return "the provider ran its own tools"
    return None


def group_of(call: Call, billed_reply: int | None) -> str:
    messages = messages_of(call)
    tools = json.dumps(preamble_of(call).get("tools"))
    if FILES.search(json.dumps(messages[billed_reply:])):
        return "no bill, with a file" if billed_reply is None else "later, adding a file"
    if billed_reply is not None:
        return "later, text and tools"
    if any(map(is_reply, messages)):
        return "no bill, with a history"
    return "first, with function tools" if re.search(r'"(parameters\w*|input_?[sS]chema)"', tools) else "first, other"


def compare(recorded: Iterable[Call], window: Callable[[Call, list[Json]], Json]) -> Iterator[Result | str]:
    """For each distinct call, its result or why it is left out."""
    seen = set()
    for _, cassette in groupby(recorded, lambda call: call.cassette):
        earlier: list[tuple[Call, Json]] = []
        for call in cassette:
            if reason := why_left_out(call):
                yield reason
                continue
            messages = messages_of(call)
            usage = usage_of(call)
            at = None
            for previous, metadata in reversed(earlier):
                if (at := reply_end(previous, call)) is not None:
                    messages[at] = {**messages[at], "metadata": metadata}
                    break
            response = window(call, messages)
            if "error" in response:
                yield f"the server responds with {response['error']}"
                continue
            earlier.append((call, {"usage": usage, "window": {"reserved_tokens": response["reserved_tokens"]}}))
            key = hash(json.dumps([call.model, preamble_of(call), messages_of(call)]))
            if key in seen:
                yield "it repeats another call"
            else:
                seen.add(key)
                yield Result(call, group_of(call, at), billed(usage), response["input_tokens"])


def provider_of(call: Call) -> str:
    return next((name for name, pattern in PROVIDERS.items() if re.search(pattern, call.model)), "others")


def server_window(call: Call, messages: list[Json]) -> Json:
    def post(path: str, body: Json) -> Json:
        request = Request(f"{url}/{path}", json.dumps(body).encode(), {"content-type": "application/json"})
        try:
            with urlopen(request) as response:
                return dict(json.load(response))
        except HTTPError as error:
            return dict(json.load(error))
        except OSError:
            if len(json.dumps(body)) < 1 << 20:
                raise
            # The server closes the connection instead of reading a body that is too large.
            return {"error": "payload_too_large"}

    url = f"{sys.argv[1]}/v1/conversations/counts-{uuid.uuid4()}"
    create = {"policy": {"strategy": "auto"}, "token_budget": 1_000_000, "expires_in_seconds": 600}
    estimator = {} if provider_of(call) == "others" else {"estimator": call.model}
    appended = post("events", {"create": create, "format": call.format, "events": messages, **estimator})
    body = {"model": call.model, "context_tokens": 1_000_000, **preamble_of(call)}
    return appended if "error" in appended else post(f"window?format={call.format}", body)


def percentile(values: Iterable[float], share: float) -> float:
    ordered = sorted(values)
    return ordered[math.ceil(len(ordered) * share) - 1]


def report(outcomes: Iterable[Result | str]) -> None:
    rows = defaultdict(list)
    left_out = Counter[str]()
    for outcome in outcomes:
        if isinstance(outcome, str):
            left_out[outcome] += 1
            continue
        provider = provider_of(outcome.call)
        groups = [outcome.group, "all"] + ["later, all"] * outcome.group.startswith("later")
        groups += [f"{outcome.group}, from 500 tokens"] * (outcome.billed >= 500 and "tools" in outcome.group)
        for row in product(groups, [provider, "any"] + ["the three"] * (provider != "others")):
            rows[row].append(outcome)
    print("| Calls | Models | n | Median | p95 | p95 in tokens | Within 5% | Within 15% | Worst undercount |")
    print("| --- " * 9 + "|")
    for row, results in sorted(rows.items()):
        errors = [abs(result.error) for result in results]
        worst = min(results, key=lambda result: result.error)
        cells = [
            *row,
            len(results),
            *(f"{percentile(errors, share):.1%}" for share in (0.5, 0.95)),
            f"{percentile((abs(result.estimate - result.billed) for result in results), 0.95):,}",
            *(f"{sum(error <= most for error in errors) / len(errors):.0%}" for most in (0.05, 0.15)),
            f"{worst.estimate:,} for {worst.billed:,}",
        ]
        print("|", " | ".join(map(str, cells)), "|")
    for reason, count in left_out.most_common():
        print(f"{count} left out: {reason}")


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    report(compare((call for git_dir in sys.argv[2:] for call in calls(git_dir)), server_window))
