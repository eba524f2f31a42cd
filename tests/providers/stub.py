"""Replaces the providers on loopback: invents a response to each request.

The responses depend on a seed. They have texts, reasoning and up to three parallel calls. While `works` is set, each
has one call, and only the first after a user message has reasoning, as when Claude is not asked to interleave.
"""

import json
import random
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Json = Any
PATHS = {
    r"/chat/completions$": "openai-chat",
    r"/responses$": "openai-responses",
    r"/v1/messages$": "anthropic",
    r":generateContent$": "gemini",
    r"/interactions$": "gemini-interactions",
    r"/converse$": "bedrock",
}
SIGNATURE = "c2lnbmF0dXJl"


class Stub:
    """A server at `url`, until it is closed."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.made = 0
        self.works = False
        stub = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["content-length"])))
                provider = next(provider for path, provider in PATHS.items() if re.search(path, self.path))
                data = json.dumps(stub.respond(provider, body)).encode()
                self.send_response(200)
                self.send_header("content-type", "application/json")
                self.send_header("content-length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

            def log_message(self, format: str, *args: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.server.shutdown()

    def respond(self, provider: str, request: Json) -> Json:
        """Return a response in the provider's format."""
        self.made += 1
        if self.works:
            return self.work(provider, request)
        calls = [f"{provider}_{self.made}_{index}" for index in range(self.random.choice([0, 0, 1, 2, 3]))]
        text = "" if calls and self.random.random() < 0.5 else f"Answer {self.made}."
        make = {
            "openai-chat": self.openai_chat,
            "openai-responses": self.openai_responses,
            "anthropic": self.anthropic,
            "gemini": self.gemini,
            "gemini-interactions": self.gemini_interactions,
            "bedrock": self.bedrock,
        }
        return make[provider](text, calls)

    def work(self, provider: str, request: Json) -> Json:
        """Return one more call of Claude."""
        is_first = all(message["role"] == "user" for message in request["messages"])
        call = f"{provider}_{self.made}" if is_first else f"{provider}_{self.made}_more"
        response: Json = self.anthropic("", [call]) if provider == "anthropic" else self.bedrock("", [call])
        if not is_first:
            said = response if provider == "anthropic" else response["output"]["message"]
            said["content"] = said["content"][1:]
        return response

    def openai_chat(self, text: str, calls: list[str]) -> Json:
        function = {"name": "look", "arguments": '{"at": 1}'}
        message: Json = {"role": "assistant", "content": text or None, "refusal": None, "annotations": []}
        if calls:
            message["tool_calls"] = [{"id": call, "type": "function", "function": function} for call in calls]
        choice = {"index": 0, "finish_reason": "tool_calls" if calls else "stop", "message": message, "logprobs": None}
        return {"id": f"c{self.made}", "object": "chat.completion", "created": 1, "model": "stub", "choices": [choice]}

    def openai_responses(self, text: str, calls: list[str]) -> Json:
        reasoning = f"rs_{self.made}"
        output: list[Json] = [{"type": "reasoning", "id": reasoning, "summary": []}]
        # OpenAI sends this field only if the request asks for it.
        if self.random.random() < 0.8:
            output[0]["encrypted_content"] = SIGNATURE
        if text:
            content = [{"type": "output_text", "text": text, "annotations": []}]
            name = f"msg_{self.made}-by-{reasoning}"
            output.append(
                {"type": "message", "id": name, "role": "assistant", "status": "completed", "content": content}
            )
        for call in calls:
            item = {"type": "function_call", "call_id": call, "name": "look", "arguments": "{}", "status": "completed"}
            output.append({"id": f"fc_{call}-by-{reasoning}", **item})
        head = {
            "id": f"resp_{self.made}",
            "object": "response",
            "created_at": 1,
            "model": "stub",
            "status": "completed",
        }
        return {**head, "output": output, "tools": [], "tool_choice": "auto", "parallel_tool_calls": True}

    def anthropic(self, text: str, calls: list[str]) -> Json:
        content: list[Json] = [{"type": "thinking", "thinking": "Hm.", "signature": SIGNATURE}]
        content += [{"type": "text", "text": text}] if text else []
        content += [{"type": "tool_use", "id": call, "name": "look", "input": {"at": 1}} for call in calls]
        head = {
            "id": f"msg_{self.made}",
            "type": "message",
            "role": "assistant",
            "model": "stub",
            "stop_sequence": None,
        }
        reason = "tool_use" if calls else "end_turn"
        return {**head, "content": content, "stop_reason": reason, "usage": {"input_tokens": 1, "output_tokens": 1}}

    def gemini(self, text: str, calls: list[str]) -> Json:
        parts: list[Json] = [{"text": text, "thoughtSignature": SIGNATURE}] if text else []
        parts += [{"functionCall": {"name": f"look_{index}", "args": {}}} for index in range(len(calls))]
        if calls:
            parts[-len(calls)]["thoughtSignature"] = SIGNATURE
        return {"candidates": [{"content": {"role": "model", "parts": parts}, "finishReason": "STOP", "index": 0}]}

    def gemini_interactions(self, text: str, calls: list[str]) -> Json:
        steps: list[Json] = [{"type": "thought", "signature": SIGNATURE, "summary": [{"type": "text", "text": "Hm."}]}]
        steps += [{"type": "model_output", "content": [{"type": "text", "text": text}]}] if text else []
        steps += [{"type": "function_call", "id": call, "name": "look", "arguments": {"at": 1}} for call in calls]
        return {"id": f"v1_{self.made}", "status": "requires_action" if calls else "completed", "steps": steps}

    def bedrock(self, text: str, calls: list[str]) -> Json:
        thought = {"reasoningText": {"text": "Hm.", "signature": SIGNATURE}}
        content: list[Json] = [{"reasoningContent": thought}]
        content += [{"text": text}] if text else []
        content += [{"toolUse": {"toolUseId": call, "name": "look", "input": {"at": 1}}} for call in calls]
        usage = {"inputTokens": 1, "outputTokens": 1, "totalTokens": 2}
        reason = "tool_use" if calls else "end_turn"
        message = {"role": "assistant", "content": content}
        return {"output": {"message": message}, "stopReason": reason, "usage": usage, "metrics": {"latencyMs": 1}}
