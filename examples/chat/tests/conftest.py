"""The example's backend with its embedded server, a scripted model, and Chromium."""

import json
import os
import shutil
import socket
import subprocess
import sys
import threading
import time
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from queue import Empty, Queue

import pytest
from playwright.sync_api import expect, sync_playwright

PATIENCE = 30
expect.set_options(timeout=PATIENCE * 1000)


def until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


class Call:
    """One streaming request to the model, which says what the test tells it to."""

    def __init__(self, messages):
        self.messages = messages
        self.deltas = Queue()
        self.hung_up = threading.Event()

    def say(self, text):
        self.deltas.put(({"role": "assistant", "content": text}, None))

    def end(self, text, finish="stop"):
        self.say(text)
        self.deltas.put(({}, finish))

    def search(self, query):
        function = {"name": "recall_other_chats", "arguments": json.dumps({"query": query})}
        self.deltas.put(({"tool_calls": [{"index": 0, "id": f"call-{id(self)}", "function": function}]}, "tool_calls"))


class Model(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        fails = request.get("stream") and self.server.is_failing
        self.send_response(401 if fails else 200)
        self.send_header("content-type", "text/event-stream" if request.get("stream") else "application/json")
        self.end_headers()
        if not request.get("stream"):
            prompt = request["messages"][0]["content"]
            is_title = prompt.startswith("A chat begins")
            self.server.summarised += [] if is_title else [prompt]
            message = {"role": "assistant", "content": '"A fine title"' if is_title else "THE GIST"}
            self.wfile.write(json.dumps({"choices": [{"message": message}]}).encode())
        elif not fails:
            call = Call(request["messages"])
            self.server.calls.put(call)
            try:
                self.stream(call)
            except OSError:
                call.hung_up.set()

    def stream(self, call):
        finish = None
        while finish is None:
            # A comment makes a closed connection fail.
            self.wfile.write(b": waiting\n\n")
            with suppress(Empty):
                delta, finish = call.deltas.get(timeout=0.05)
                choice = {"index": 0, "delta": delta, "finish_reason": finish}
                chunk = {"id": f"call-{id(call)}", "object": "chat.completion.chunk", "choices": [choice]}
                self.wfile.write(f"data: {json.dumps(chunk)}\n\n".encode())
        self.wfile.write(b"data: [DONE]\n\n")

    def log_message(self, *_):
        pass


@pytest.fixture(scope="session")
def model():
    server = ThreadingHTTPServer(("127.0.0.1", 0), Model)
    server.calls = Queue()
    server.summarised = []
    server.is_failing = False
    server.next_call = lambda: server.calls.get(timeout=PATIENCE)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


@contextmanager
def listening(port, command, env):
    """Runs a program until the block ends, and yields its URL."""
    process = subprocess.Popen(command, env=env)

    def is_listening():
        assert process.poll() is None, f"{command} did not start"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        until(is_listening)
        yield f"http://127.0.0.1:{port}"
    finally:
        process.kill()
        process.wait()


def run_backend(model, data, *options, port=None, **variables):
    port = port or free_port()
    env = {name: value for name, value in os.environ.items() if not name.startswith(("FASTPACA_", "OPENAI_"))}
    env |= {"OPENAI_BASE_URL": f"http://127.0.0.1:{model.server_port}/v1", "no_proxy": "127.0.0.1"} | variables
    options = [f"--port={port}", f"--data={data}", *options]
    return listening(port, [sys.executable, "-B", Path(__file__).parents[1] / "app.py", *options], env)


@pytest.fixture(scope="session")
def backend(model, tmp_path_factory):
    with run_backend(model, tmp_path_factory.mktemp("data"), "--model=scripted", "--context-tokens=2900") as url:
        yield url


@pytest.fixture(scope="session")
def browser():
    # The whole browser builds a window for each context, which costs more than the page.
    program = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=["--no-proxy-server"])


@pytest.fixture
def errors():
    """The messages of the page's exceptions. The test fails unless it takes them out."""
    messages = []
    yield messages
    assert messages == []


@pytest.fixture
def page(browser, backend, errors):
    """The page of a new user."""
    with browser.new_context(base_url=backend, permissions=["clipboard-read", "clipboard-write"]) as context:
        context.on("weberror", lambda error: errors.append(error.error.message))
        page = context.new_page()
        page.goto("/")
        expect(page.locator("h1")).to_have_text("New chat")
        yield page
