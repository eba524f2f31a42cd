#!/usr/bin/env python3
"""Load for the drill: appends to several nodes with idempotency keys and retries, as a careful client does.

When the file given by --stop appears, it reads every log at every node and compares it with the acknowledgements.

The exit code is 0 if every acknowledged message is in its log once, at its acknowledged seq, if no message is there
twice, if the seqs have no gap, and if all nodes return the same. Uses only the standard library.
"""

from __future__ import annotations

import argparse
import http.client
import json
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urlsplit

RESPONSE_SECONDS_MAX = 15
RETRY_SECONDS = 0.05

Json = dict[str, Any]


class Nodes:
    """The connections of a worker: one at a time, to the next node after each failure."""

    def __init__(self, urls: list[str], first: int) -> None:
        self.urls = urls
        self.at = first
        self.connection: http.client.HTTPConnection | None = None

    def ask(self, method: str, path: str, body: Json | None = None) -> tuple[int, bytes]:
        """Return the status and the body. Raise OSError or HTTPException if no complete response arrived."""
        if self.connection is None:
            address = urlsplit(self.urls[self.at % len(self.urls)]).netloc
            self.connection = http.client.HTTPConnection(address, timeout=RESPONSE_SECONDS_MAX)
        try:
            data = None if body is None else json.dumps(body)
            self.connection.request(method, path, data, {"content-type": "application/json"})
            response = self.connection.getresponse()
            return response.status, response.read()
        except (OSError, http.client.HTTPException):
            self.turn()
            raise

    def turn(self) -> None:
        if self.connection:
            self.connection.close()
        self.at = self.at + 1
        self.connection = None

    def insist(
        self,
        method: str,
        path: str,
        body: Json | None,
        accepted: tuple[int, ...],
        on_retry: Callable[[str], None] = lambda why: None,
    ) -> Any:
        """Repeat a request, which must be safe to repeat, until the response has an accepted status."""
        while True:
            try:
                status, response = self.ask(method, path, body)
                if status in accepted:
                    return json.loads(response)
                on_retry(str(status))
                if status < 500 and status != 429:
                    sys.exit(f"{method} {path}: {status} {response[:300].decode(errors='replace')}")
                self.turn()
            except (OSError, http.client.HTTPException) as error:
                on_retry(type(error).__name__)
            time.sleep(RETRY_SECONDS)


class Ledger:
    """The acknowledged messages, and the longest time without an acknowledgement."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.acknowledged: dict[str, dict[str, int]] = {}  # conversation -> {key: seq}
        self.retries: dict[str, int] = {}
        self.count = 0
        self.pause = 0.0
        self.last = time.monotonic()

    def acknowledge(self, conversation: str, key: str, seq: int) -> None:
        with self.lock:
            now = time.monotonic()
            self.pause = max(self.pause, now - self.last)
            self.last = now
            self.acknowledged.setdefault(conversation, {})[key] = seq
            self.count += 1

    def retry(self, why: str) -> None:
        with self.lock:
            self.retries[why] = self.retries.get(why, 0) + 1

    def take(self) -> Json:
        """Return what happened since the last call, and the total number of acknowledgements."""
        with self.lock:
            seen = {"acknowledged": self.count, "longest_pause_seconds": round(self.pause, 2), "retries": self.retries}
            self.pause = 0.0
            self.retries = {}
            return seen


def work(number: int, urls: list[str], conversations: list[str], ledger: Ledger, stop: str) -> None:
    nodes = Nodes(urls, number)
    key = 0
    while not os.path.exists(stop):
        key += 1
        name = f"{number}-{key}"
        conversation = conversations[(number + key) % len(conversations)]
        event = {"role": "user", "content": f"message {name}", "metadata": {"key": name}}
        body = {"event": event, "idempotency_key": name}
        path = f"/v1/conversations/{conversation}/events"
        response = nodes.insist("POST", path, body, (200, 201), ledger.retry)
        ledger.acknowledge(conversation, name, response["seq"])


def read_log(url: str, conversation: str) -> list[Json]:
    nodes = Nodes([url], 0)
    cursor = 0
    events: list[Json] = []
    while True:
        path = f"/v1/conversations/{conversation}/events?cursor={cursor}&limit=1000"
        page = nodes.insist("GET", path, None, (200,))
        events += page["events"]
        if not page["has_more"]:
            return events
        cursor = page["next_cursor"]


def faults_of(conversation: str, events: list[Json], acknowledged: dict[str, int]) -> Iterator[str]:
    keys = [event["metadata"]["key"] for event in events]
    seqs = {key: event["seq"] for key, event in zip(keys, events, strict=True)}
    if len(seqs) != len(keys):
        yield f"{conversation}: {len(keys) - len(seqs)} messages are there twice"
    if [event["seq"] for event in events] != list(range(1, len(events) + 1)):
        yield f"{conversation}: the sequence has gaps"
    lost = [key for key in acknowledged if key not in seqs]
    if lost:
        yield f"{conversation}: {len(lost)} acknowledged messages are lost, such as {lost[0]}"
    moved = [key for key, seq in acknowledged.items() if key in seqs and seqs[key] != seq]
    if moved:
        yield f"{conversation}: {len(moved)} are not where the response said, such as {moved[0]}"


def judge(urls: list[str], conversations: list[str], ledger: Ledger) -> tuple[list[str], int]:
    faults: list[str] = []
    messages = 0
    for conversation in conversations:
        logs = [read_log(url, conversation) for url in urls]
        messages += len(logs[0])
        faults += faults_of(conversation, logs[0], ledger.acknowledged.get(conversation, {}))
        differing = [url for url, log in zip(urls, logs, strict=True) if log != logs[0]]
        faults += [f"{conversation}: {url} says something else" for url in differing]
    return faults, messages


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--node", action="append", required=True, metavar="URL")
    parser.add_argument("--workers", type=int, default=8)
    parser.add_argument("--conversations", type=int, default=40)
    parser.add_argument("--stop", required=True, metavar="FILE", help="its appearance ends the load")
    parser.add_argument(
        "--report", required=True, metavar="DIR", help="a file there named NAME.ask gets its report in NAME.json"
    )
    args = parser.parse_args()

    conversations = [f"drill-{number}" for number in range(args.conversations)]
    for conversation in conversations:
        Nodes(args.node, 0).insist("PUT", f"/v1/conversations/{conversation}", {}, (200, 201))
    ledger = Ledger()
    workers = [
        threading.Thread(target=work, args=(number, args.node, conversations, ledger, args.stop))
        for number in range(args.workers)
    ]
    for worker in workers:
        worker.start()
    while any(worker.is_alive() for worker in workers):
        for name in os.listdir(args.report):
            if name.endswith(".ask"):
                report_path = os.path.join(args.report, name[: -len(".ask")] + ".json")
                with open(report_path + ".new", "w") as file:
                    json.dump(ledger.take(), file)
                os.rename(report_path + ".new", report_path)
                os.unlink(os.path.join(args.report, name))
        time.sleep(0.05)
    faults, messages = judge(args.node, conversations, ledger)
    for fault in faults:
        print(fault)
    print(f"{ledger.count} acknowledged, {messages} in the logs of {len(args.node)} nodes, {len(faults)} faults")
    # Every append is retried until it succeeds, so the logs have no message that was not acknowledged.
    sys.exit(1 if faults or ledger.count == 0 or messages != ledger.count else 0)


main()
