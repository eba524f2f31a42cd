"""A model on loopback, behind Anthropic's Messages API and OpenAI's Responses and Chat Completions APIs.

It calls the first tool that it is offered, and then reports the result. Asked for the user's name, it looks for it
in its input.
"""

import json
import re
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def text(request):
    if "What is my name?" in str(request):
        name = re.search(r"My name is (\w+)", str(request))
        return f"Your name is {name[1]}." if name else "I do not know."
    return "Everything is in stock."


def anthropic_message(request):
    last = request["messages"][-1]["content"]
    block = {"type": "text", "text": text(request)}
    if isinstance(last, list) and last[0]["type"] == "tool_result":
        block["text"] = f"We have {last[0]['content']} in stock."
    elif "tools" in request:
        block = {"type": "tool_use", "id": "toolu_1", "name": request["tools"][0]["name"], "input": {"sku": "A-19"}}
    return {
        "id": f"msg_{uuid.uuid4().hex}",
        "type": "message",
        "role": "assistant",
        "model": request["model"],
        "content": [block],
        "stop_reason": "tool_use" if block["type"] == "tool_use" else "end_turn",
        "usage": {"input_tokens": 1, "output_tokens": 1},
    }


def anthropic_chunks(pieces):
    message = anthropic_message({"model": "m", "messages": [{"content": ""}]}) | {"content": [], "stop_reason": None}
    return [
        {"type": "message_start", "message": message},
        {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
        *({"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": p}} for p in pieces),
        {"type": "content_block_stop", "index": 0},
        {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": message["usage"]},
        {"type": "message_stop"},
    ]


def openai_response(request):
    part = {"type": "output_text", "text": text(request), "annotations": []}
    item = {"type": "message", "id": uuid.uuid4().hex, "role": "assistant", "status": "completed", "content": [part]}
    return {"id": "r", "object": "response", "created_at": 1, "model": "m", "status": "completed", "output": [item]}


def openai_completion(request):
    choice = {"index": 0, "message": {"role": "assistant", "content": text(request)}, "finish_reason": "stop"}
    return {"id": "c", "object": "chat.completion", "created": 1, "model": request["model"], "choices": [choice]}


def openai_chunks(request):
    deltas = [{"type": "response.output_text.delta", "delta": piece} for piece in re.findall(r"\S+ ?", text(request))]
    return [*deltas, {"type": "response.completed", "response": openai_response(request)}]


def server_sent_events(chunks):
    return "".join(f"event: {chunk.get('type', 'message')}\ndata: {json.dumps(chunk)}\n\n" for chunk in chunks)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if request.get("stream") and "input" in request:
            self.respond(200, server_sent_events(openai_chunks(request)))
        elif request.get("stream"):
            self.respond(200, server_sent_events(anthropic_chunks(re.findall(r"\S+ ?", text(request)))))
        elif self.path.endswith("/chat/completions"):
            self.respond(200, openai_completion(request))
        else:
            self.respond(200, (openai_response if "input" in request else anthropic_message)(request))

    def respond(self, status, body):
        """A text is a stream of events."""
        self.send_response(status)
        self.send_header("content-type", "text/event-stream" if isinstance(body, str) else "application/json")
        self.end_headers()
        self.wfile.write((body if isinstance(body, str) else json.dumps(body)).encode())


class ScriptedModel(ThreadingHTTPServer):
    handler = Handler

    def __init__(self):
        super().__init__(("127.0.0.1", 0), self.handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def __exit__(self, *exception):
        self.shutdown()
        self.server_close()
