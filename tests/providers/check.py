"""Checks that the providers' own packages accept what `window?format=` of a running server returns.

    python check.py http://127.0.0.1:4000 [--key KEY] [--seed 1] [--talks 5] [--turns 12]

Conversations continue with replies from a stub. Streams break off, results are missing, late or in another order, the
provider changes during a conversation, and summaries replace messages. After every step, a request is made for every
provider with many budgets. The printed seed determines every conversation. Each request is printed as a line of JSON,
which `main.rs` checks against the provider's rules.

At the end, Claude works on one user message for longer than fits into its windows, and thinks only once.
"""

import argparse
import json
import random
import re
import sys
import urllib.error
import urllib.parse
import urllib.request
from typing import Any

from sdks import Ask, asks, calls, results, user_message
from stub import Stub

Json = Any
BUDGETS = [1, 20, 45, 70, 100, 150, 250, 1_000, 100_000]
NOT_NOW = {"over_budget", "awaiting_results", "nothing_to_answer"}


def in_camel_case(text: str) -> str:
    """Spells the fields of a JSON text as Gemini's package sends them. It returns its own messages in snake case."""
    return re.sub(r'_([a-z])(?=\w*": )', lambda found: found[1].upper(), text)


class Server:
    """The parts of the HTTP API that are needed here."""

    def __init__(self, url: str, key: str | None) -> None:
        self.url = url.rstrip("/") + "/v1/conversations/"
        self.headers = {"content-type": "application/json"}
        if key:
            self.headers["authorization"] = f"Bearer {key}"

    def call(self, method: str, path: str, body: Json = None) -> tuple[int, Json]:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, self.headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=60) as response:
                return response.status, json.load(response)
        except urllib.error.HTTPError as error:
            return error.code, json.load(error)

    def must(self, method: str, path: str, body: Json = None) -> Json:
        status, response = self.call(method, path, body)
        if status >= 300:
            raise SystemExit(f"{method} {path}: {status} {response}\n{json.dumps(body)[:2000]}")
        return response


class Talk:
    """A conversation that depends on its seed."""

    def __init__(self, server: Server, ask: dict[str, Ask], seed: int, provider: str) -> None:
        self.server = server
        self.ask = ask
        self.provider = provider
        self.random = random.Random(seed)
        self.name = f"providers-{seed}-{provider}-{random.SystemRandom().randrange(10**9)}"
        self.requests = 0
        config = {"cut_to": 0.6} if self.random.random() < 0.5 else {}
        self.server.must("PUT", self.name, {"policy": {"strategy": "last_n", "config": config}})
        self.append([{"role": "system", "content": "Be brief."}])

    def append(self, messages: list[Json]) -> None:
        if messages:
            self.server.must("POST", f"{self.name}/events", {"events": messages})

    def request(self, provider: str, budget: int) -> Json | None:
        query = urllib.parse.urlencode({"format": provider, "budget_tokens": budget})
        status, response = self.server.call("GET", f"{self.name}/window?{query}")
        if status == 409 and response.get("error", response.get("code")) in NOT_NOW:
            return None
        if status != 200:
            raise SystemExit(f"{self.name}: window?{query}: {status} {response}")
        self.requests += 1
        return response["request"]

    def send(self, provider: str, request: Json) -> list[Json]:
        """Send a request to the provider's package, which must accept it."""
        line = json.dumps({"conversation": self.name, "format": provider, "request": request})
        print(in_camel_case(line) if provider == "gemini" else line)
        try:
            if provider in self.ask:
                return self.ask[provider](request)
        except Exception as error:
            error.add_note(f"{self.name}, {provider}: {json.dumps(request)}")
            raise
        return []

    def check(self) -> None:
        for provider in [*self.ask, "ai-sdk"]:
            for budget in BUDGETS:
                request = self.request(provider, budget)
                if request is not None:
                    self.send(provider, request)

    def turn(self, number: int) -> None:
        """Append a user message, and the calls and replies that follow it."""
        if self.random.random() < 0.15:
            self.provider = self.random.choice(list(self.ask))
        self.append([user_message(self.provider, f"Question {number}? " + "word " * self.random.randrange(40))])
        for _ in range(4):
            self.check()
            request = self.request(self.provider, BUDGETS[-1])
            if request is None:
                return
            said = self.send(self.provider, request)
            if self.random.random() < 0.1:
                said = said[:1] if self.provider == "openai-responses" else []
            self.append(said)
            asked = calls(said)
            if not asked:
                return
            if self.random.random() < 0.3:
                self.random.shuffle(asked)
                asked = asked[: self.random.randrange(len(asked) + 1)]
            self.append(results(self.provider, asked) if asked else [])

    def work(self) -> None:
        """Append a user message and many tool rounds."""
        self.append([user_message(self.provider, "Question?")])
        for _ in range(15):
            said: list[Json] = []
            for budget in [200, 400, BUDGETS[-1]]:
                request = self.request(self.provider, budget)
                if request is None:
                    raise SystemExit(f"{self.name}: {budget} tokens must suffice")
                said = self.send(self.provider, request)
            self.append(said)
            self.append(results(self.provider, calls(said)))

    def summarise(self) -> None:
        last = self.server.must("GET", self.name)["last_seq"]
        upto = self.random.randrange(2, last + 1)
        summary = [{"role": "system", "content": "Many questions were asked."}]
        body = {"from_seq": 2, "to_seq": upto, "replacement": summary}
        self.server.call("POST", f"{self.name}/compact", body)


def main() -> None:
    arguments = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    arguments.add_argument("url")
    arguments.add_argument("--key")
    arguments.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**6))
    arguments.add_argument("--talks", type=int, default=5)
    arguments.add_argument("--turns", type=int, default=12)
    given = arguments.parse_args()
    print(f"--seed {given.seed}", file=sys.stderr)
    stub = Stub(given.seed)
    ask = asks(stub.url)
    requests = 0
    for seed in range(given.seed, given.seed + given.talks):
        for provider in ask:
            talk = Talk(Server(given.url, given.key), ask, seed, provider)
            for number in range(given.turns):
                talk.turn(number)
                if number == given.turns // 2:
                    talk.summarise()
            talk.check()
            requests += talk.requests
    stub.works = True
    for provider in ["anthropic", "bedrock"]:
        talk = Talk(Server(given.url, given.key), ask, given.seed, provider)
        talk.work()
        requests += talk.requests
    stub.close()
    print(f"{requests} requests were accepted", file=sys.stderr)


if __name__ == "__main__":
    main()
