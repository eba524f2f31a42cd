"""The strict provider on loopback. It checks and bills each request, and asks a script what the model says."""

import json
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from clouds import Converse, GenerateContent
from interactions import Interactions
from prompts import (
    MODELS,
    Bill,
    Block,
    Cache,
    Model,
    Prompt,
    Rejected,
    check_breakpoints,
    check_pairing,
    check_thinking,
    count,
)
from protocols import Completions, Json, Messages, Output, Responses, thought_of

Protocol = Messages | Completions | Responses | GenerateContent
PROTOCOLS: dict[str, Protocol] = {
    "messages": Messages(),
    "completions": Completions(),
    "responses": Responses(),
    "bedrock": Converse(),
    "gemini": GenerateContent(),
    "interactions": Interactions(),
}


@dataclass
class Says:
    id: str
    text: str
    calls: list[tuple[str, Json]] = field(default_factory=list)
    thinking_tokens: int = 30
    # Called when a stream has sent the first word of its text.
    midway: Callable[[], object] = lambda: None


@dataclass
class Call:
    prompt: Prompt
    outcome: Bill | Rejected
    request: Json


class Provider(ThreadingHTTPServer):
    def __init__(self, script: Callable[[Prompt], Says], on_request: Callable[[str], object] = str) -> None:
        """`on_request` gets the model of each request, also of one that is then rejected."""
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.script = script
        self.cache = Cache()
        self.on_request = on_request
        self.calls: list[Call] = []
        # By model. Others have 200,000 tokens.
        self.contexts: dict[str, int] = {}
        # Tools that a gateway adds to each request with tools.
        self.more_tools: list[Block] = []
        # A rule that Fastpaca cannot know. It raises `Rejected`.
        self.hidden_rule: Callable[[Prompt, Json], None] | None = None
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def __exit__(self, *exception: object) -> None:
        self.shutdown()
        self.server_close()

    def accept(self, protocol: Protocol, request: Json) -> tuple[Prompt, Bill]:
        self.on_request(request["model"])
        limits = request.get("generation_config", request)
        limit = limits.get("max_tokens") or limits.get("max_completion_tokens") or limits.get("max_output_tokens")
        model = MODELS.get(request["model"]) or Model(request["model"], "openai-chat", ratio=1.1, thinking=None)
        prompt = Prompt(model, [], limit or 0)
        try:
            prompt.blocks = self.more_tools * ("tools" in request) + protocol.blocks(request)
            if self.hidden_rule:
                self.hidden_rule(prompt, request)
            check_pairing(prompt, protocol.unanswered, protocol.unasked)
            check_breakpoints(prompt)
            check_thinking(prompt)
            protocol.check_size(prompt, self.contexts.get(request["model"], 200_000))
        except Rejected as rejected:
            self.calls.append(Call(prompt, rejected, request))
            raise
        self.calls.append(Call(prompt, bill := self.cache.bill(prompt), request))
        return prompt, bill


def output_of(says: Says, prompt: Prompt, bill: Bill) -> Output:
    model = prompt.model
    thinks = model.thinking and not (
        model.thinking == "manual" and any(b.kind != "image" for b in prompt.blocks[prompt.turn :])
    )
    signature = prompt.sign(says.id, says.thinking_tokens) if thinks and says.thinking_tokens else None
    thought = "" if model.thinking == "bound" else thought_of(says.thinking_tokens)
    tokens = round(model.ratio * count(says.text + json.dumps(says.calls))) + says.thinking_tokens * bool(thinks)
    return Output(says.id, model.name, signature, thought, says.text, says.calls, tokens, bill)


class Handler(BaseHTTPRequestHandler):
    server: Provider
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        protocol = PROTOCOLS[self.path.split("?")[0].split("/")[-1]]
        # A client that was stopped hangs up.
        with suppress(ConnectionError):
            try:
                prompt, bill = self.server.accept(protocol, request)
            except Rejected as rejected:
                if request.get("stream") and isinstance(protocol, Responses | Interactions) and rejected.rule == "size":
                    return self.stream(protocol.failed_chunks(rejected, request["model"]))
                return self.respond(rejected.status, protocol.error(rejected))
            says = self.server.script(prompt)
            output = output_of(says, prompt, bill)
            if not request.get("stream"):
                return self.respond(200, protocol.whole(output))
            self.stream(protocol.chunks(output, request), output.pieces[:1], says.midway)
            if isinstance(protocol, Completions):
                self.wfile.write(b"data: [DONE]\n\n")
            elif isinstance(protocol, Interactions):
                self.wfile.write(b"event: done\ndata: [DONE]\n\n")

    def begin(self, status: int, type: str) -> None:
        self.send_response_only(status)
        self.send_header("content-type", type)
        # The SDKs would wait, and repeat a request that has failed with 500.
        self.send_header("x-should-retry", "false")
        self.end_headers()

    def respond(self, status: int, body: Json) -> None:
        self.begin(status, "application/json")
        self.wfile.write(json.dumps(body).encode())

    def stream(self, chunks: Iterable[Json], words: Iterable[str] = (), midway: Callable[[], object] = str) -> None:
        self.begin(200, "text/event-stream")
        for chunk in chunks:
            kind = chunk.get("type") or chunk.get("event_type")
            name = f"event: {kind}\n" if kind else ""
            data = json.dumps(chunk)
            self.wfile.write(f"{name}data: {data}\n\n".encode())
            if "delta" in data and any(json.dumps(word) in data for word in words):
                midway()
