"""Three Python workers for `test_workers.py`: `worker.py KIND PROVIDER_URL`. A killed one is replaced at once.

A kind is a function in `KINDS` that returns a handler for `work`. Its `url` is the base URL for the model, and the
address for `run_tool`. The listed conversation has its `model` in its metadata. The model calls the tool `look_up`.
"""

import json
import os
import select
import signal
import sys
from collections.abc import Callable
from typing import Any

import anthropic
import httpx2
import openai
from fastpaca import Fastpaca, Refused
from overhead import reduce_overhead
from prompts import MODELS
from protocols import Json
from tool_calls import calls_in, result_messages, tool_definition

Handler = Callable[[Json], object]

PROCESSES = 3
ATTEMPTS = 3
# The shortest silence and the shortest lease that the server allows.
SECONDS = 5
CONTEXT_TOKENS = 200_000
OUTPUT_TOKENS = 1_100


def run_tool(url: str, crate: str) -> str:
    return httpx2.post(f"{url}/tool", json={"crate": crate}, trust_env=False, timeout=60).json()["result"]


def with_reply(fp: Fastpaca, url: str) -> Handler:
    """Has one reply for each model call, as in the guide."""
    claude = anthropic.Anthropic(base_url=url, api_key="none")
    gpt = openai.OpenAI(base_url=url, api_key="none")

    def call_model(format: str, request: Json) -> Any:
        if format == "anthropic":
            return claude.messages.create(max_tokens=OUTPUT_TOKENS, thinking={"type": "adaptive"}, **request)
        if format == "openai-responses":
            return gpt.responses.create(store=False, include=["reasoning.encrypted_content"], **request)
        return gpt.chat.completions.create(**request)

    def answer(due: Json) -> None:
        model = due["metadata"]["model"]
        format: Any = MODELS[model].format
        chat = fp.conversation(due["id"], format, model=model, context_tokens=CONTEXT_TOKENS)
        tools = [tool_definition(format, "look_up", "Describes a crate.")]

        def stream() -> Any:
            return call_model(format, {"model": model, "tools": tools, "stream": True, **chat.request(tools=tools)})

        while True:
            try:
                outcome = chat.reply(stream, idle_seconds=SECONDS).wait()
                if outcome.get("finish_reason") != "tool_calls":
                    return
                results = {id: run_tool(url, json.loads(input)["crate"]) for id, input in calls_in(outcome["messages"])}
            except Refused as error:
                if error.code != "awaiting_results":
                    raise
                results = dict.fromkeys(error.details["tool_call_ids"], "Interrupted. The tool may have run.")
            chat.append(result_messages(format, results))

    return answer


KINDS: dict[str, Callable[[Fastpaca, str], Handler]] = {"reply": with_reply}


def supervise(kind: Callable[[Fastpaca, str], Handler], provider: str) -> None:
    """Forks the workers, so that a new one need not import the SDKs again. Ends them when the standard input closes."""
    print("ready", flush=True)
    workers = set[int]()
    while not select.select([sys.stdin], [], [], 0.05)[0]:
        workers = {pid for pid in workers if os.waitpid(pid, os.WNOHANG)[0] == 0}
        while len(workers) < PROCESSES:
            if (pid := os.fork()) == 0:
                fp = Fastpaca(trust_env=False)
                fp.work(kind(fp, f"{provider}/{os.getpid()}"), attempts=ATTEMPTS, tool_seconds=SECONDS)
            workers.add(pid)
    for pid in workers:
        os.kill(pid, signal.SIGKILL)


if __name__ == "__main__":
    reduce_overhead()
    supervise(KINDS[sys.argv[1]], sys.argv[2])
