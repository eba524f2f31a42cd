"""Prices the windows of several policies on public trajectories of agents, with a provider's prompt cache.

    python benches/recorded/cost.py URL GIT_DIR... [--cut-to SHARE...]

GIT_DIR is a clone of sierra-research/tau-bench, SWE-agent/SWE-agent or badlogic/pi-mono. docs/benchmarks.md has the
method, and the results at their commits 59a200c, 3ea751c0 and 83378aad. Needs langchain-core. The conversations expire
after ten minutes.
"""

import argparse
import json
import re
import subprocess
import uuid
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator
from typing import Any
from urllib.request import Request, urlopen

from langchain_core.messages import BaseMessage, convert_to_messages, trim_messages

Json = dict[str, Any]
# What identifies each message of a request, its seq, and its tokens. `None` if the request is rejected.
Window = list[tuple[Hashable, int, int]] | None
READ = 0.1
WRITE = 1.25
CACHED_MIN = 1024


def trajectories(git_dir: str) -> Iterator[tuple[str, list[Json]]]:
    """The name of a set, and messages in the format of OpenAI's Chat Completions."""
    git = ["git", "-C", git_dir]
    for path in subprocess.check_output([*git, "ls-tree", "-r", "--name-only", "HEAD"], text=True).splitlines():
        if not re.search(r"^historical_trajectories/gpt-4o-airline\.json$|\.traj$|fixtures/.*\.jsonl$", path):
            continue
        # A partial clone may lack the largest files.
        text = subprocess.run([*git, "show", f"HEAD:{path}"], capture_output=True).stdout
        if path.endswith(".jsonl"):
            entries = map(json.loads, text.splitlines())
            yield "pi", [from_pi(entry["message"]) for entry in entries if entry["type"] == "message"]
        elif path.endswith(".traj") and (history := json.loads(text).get("history")):
            messages = [from_swe_agent(message) for message in history]
            has_calls = any("tool_calls" in message for message in messages)
            yield "SWE-agent, " + ("tool calls" if has_calls else "output as user messages"), messages
        elif path.endswith(".json") and text:
            yield from (("tau-bench", run["traj"]) for run in json.loads(text))


def text_of(content: str | list[Json]) -> str:
    return content if isinstance(content, str) else "".join(block.get("text", "") for block in content)


def from_swe_agent(message: Json) -> Json:
    calls = {"tool_calls": message["tool_calls"]} if message.get("tool_calls") else {}
    call_id = {"tool_call_id": message["tool_call_ids"][0]} if message["role"] == "tool" else {}
    return {"role": message["role"], "content": text_of(message["content"]), **calls, **call_id}


def from_pi(message: Json) -> Json:
    content = message.get("content") or message.get("output", "")
    if message["role"] == "toolResult":
        return {"role": "tool", "tool_call_id": message["toolCallId"], "content": text_of(content)}
    if message["role"] != "assistant":
        return {"role": "user", "content": text_of(content)}
    calls = [
        {"id": c["id"], "type": "function", "function": {"name": c["name"], "arguments": json.dumps(c["arguments"])}}
        for c in content
        if c["type"] == "toolCall"
    ]
    return {"role": "assistant", "content": text_of(content), **({"tool_calls": calls} if calls else {})}


class Trajectory:
    """A conversation on the server, whose past windows can be read under any policy."""

    def __init__(self, url: str, messages: list[Json]) -> None:
        self.url = url
        self.messages = [message for message in messages if message.get("content") or "tool_calls" in message]
        roles = [message["role"] for message in self.messages]
        # How many messages come before each call of the model.
        self.calls = [n for n in range(1, len(roles)) if roles[n] == "assistant" != roles[n - 1]]
        whole = self.send(self.store({"token_budget": 10**9, "policy": "manual"}) + "/window")["messages"]
        counts = {message["seq"]: message["token_count"] for message in whole}
        self.tokens: list[int] = [counts.get(seq, 0) for seq in range(1, len(roles) + 1)]
        self.budget = sum(self.tokens) // 3

    def send(self, path: str, body: Json | None = None) -> Any:
        data = json.dumps(body).encode() if body else None
        request = Request(self.url + path, data, {"content-type": "application/json"})
        with urlopen(request) as response:
            return json.load(response)

    def store(self, settings: Json) -> str:
        path = f"/v1/conversations/cost-{uuid.uuid4()}"
        for start in range(0, len(self.messages), 200):
            events = self.messages[start : start + 200]
            create = {**settings, "expires_in_seconds": 600}
            self.send(path + "/events", {"create": create, "format": "openai-chat", "events": events})
        return path

    def whole(self) -> Iterator[Window]:
        return ([(n, n + 1, self.tokens[n]) for n in range(end)] for end in self.calls)

    def served(self, policy: Json) -> Iterator[Window]:
        path = self.store({"token_budget": self.budget, "policy": policy})
        for end in self.calls:
            window = self.send(f"{path}/window?at_version={end}")
            # A marker stands for no message.
            shown = [
                (0 if "to_seq" in m else m["seq"], m["token_count"], json.dumps(m["parts"])) for m in window["messages"]
            ]
            yield None if "over_budget" in window else [(each, each[0], each[1]) for each in shown]

    def trimmed(self) -> Iterator[Window]:
        messages = convert_to_messages([{**m, "content": m["content"] or ""} for m in self.messages])
        for n, message in enumerate(messages):
            message.id = str(n)

        def count(some: list[BaseMessage]) -> int:
            return sum(self.tokens[int(message.id or 0)] for message in some)

        for end in self.calls:
            kept = trim_messages(
                messages[:end], max_tokens=self.budget, token_counter=count, start_on="human", include_system=True
            )
            positions = [int(message.id or 0) for message in kept]
            # A request without the newest message is as useless as a rejected one.
            yield [(n, n + 1, self.tokens[n]) for n in positions] if end - 1 in positions else None

    def floor(self) -> float:
        """Each token is written once, and each later call reads a window that is at most half full."""
        reads = sum(min(sum(self.tokens[:end]), self.budget / 2) for end in self.calls[:-1])
        return WRITE * sum(self.tokens[: self.calls[-1]]) + READ * reads

    def measure(self, windows: Iterator[Window]) -> Counter[str]:
        totals: Counter[str] = Counter()
        seen: dict[Hashable, Any] = {}
        for start, end, window in zip([self.calls[0], *self.calls[:-1]], self.calls, windows, strict=True):
            if window is None:
                totals["rejected"] += 1
                continue
            cached = 0
            node = seen
            for identity, _, tokens in window:
                cached += tokens if identity in node else 0
                node = node.setdefault(identity, {})
            cached = cached if cached >= CACHED_MIN else 0
            shown = {seq: tokens for _, seq, tokens in window}
            used = sum(tokens for _, _, tokens in window)
            totals["cents"] += round(100 * (READ * cached + WRITE * (used - cached)))
            totals["lost task"] += self.calls[0] not in shown
            asked = max(n for n in range(end) if self.messages[n]["role"] == "user")
            needed = {*range(self.calls[0]), asked, *range(max(start, asked), end)}
            fits = sum(self.tokens[n] for n in needed) <= self.budget
            totals["cut unread"] += fits and shown.get(end, 0) < self.tokens[end - 1]
            if sum(self.tokens[:end]) > self.budget:
                totals.update({"used": used, "room": self.budget})
        return totals


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("url")
    parser.add_argument("git_dirs", nargs="+")
    parser.add_argument("--cut-to", nargs="*", type=float, default=[])
    arguments = parser.parse_args()
    policies: dict[str, Json] = {"last_n": {}, "auto": {"strategy": "auto"}}
    policies |= {f"auto {to}": {"strategy": "auto", "config": {"cut_to": to}} for to in arguments.cut_to}
    results: dict[str, dict[str, Counter[str]]] = defaultdict(lambda: defaultdict(Counter))
    sets: dict[str, Counter[str]] = defaultdict(Counter)
    for name, messages in (each for git_dir in arguments.git_dirs for each in trajectories(git_dir)):
        run = Trajectory(arguments.url, messages)
        if len(run.calls) < 2 or sum(run.tokens[: run.calls[0]]) + 256 > run.budget:
            sets[name]["left out: system prompt and task fill the budget"] += 1
            continue
        sets[name].update({"trajectories": 1, "calls": len(run.calls), "floor": round(run.floor())})
        windows = {"whole history": run.whole(), "trim_messages": run.trimmed()}
        for policy, each in (windows | {key: run.served(policy) for key, policy in policies.items()}).items():
            results[name][policy] += run.measure(each)
    for name, of_set in results.items():
        print(name, dict(sets[name]))
        for policy, totals in of_set.items():
            print(
                f"  {policy:14} {totals['cents'] / 100 / sets[name]['floor']:5.2f} x floor",
                f"{totals['cents'] / of_set['whole history']['cents']:5.2f} x whole",
                f"{totals['used'] / max(totals['room'], 1):5.0%} full",
                *(f"{key}: {totals[key]}" for key in ("rejected", "lost task", "cut unread")),
                sep=" | ",
            )


if __name__ == "__main__":
    main()
