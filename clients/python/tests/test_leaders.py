"""The client follows the leader that responses name, among the URLs that it was given."""

import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest


@pytest.fixture
def nodes(fp):
    """Three servers with the labels a, b and c, which name `leader`.

    Those that are `down` respond with 503, those that are `hung` never, and `unlabelled` ones without labels.
    """
    state = SimpleNamespace(leader="c", down="", hung="", unlabelled="", asked="")
    over = threading.Event()

    class Node(BaseHTTPRequestHandler):
        def do_GET(self):
            state.asked += self.server.label
            if self.server.label in state.hung:
                over.wait()
                return
            self.send_response(503 if self.server.label in state.down else 200)
            if self.server.label not in state.unlabelled:
                self.send_header("fastpaca-node", self.server.label)
                self.send_header("fastpaca-leader", state.leader)
            self.end_headers()
            self.wfile.write(json.dumps({"id": "chat"}).encode())

        def log_message(self, *arguments):
            pass

    def ask(*conversations):
        state.asked = ""
        for conversation in conversations:
            fp.get(conversation)
        return state.asked

    servers = [ThreadingHTTPServer(("127.0.0.1", 0), Node) for _ in range(4)]
    for server, label in zip(servers, "abcx", strict=True):
        server.label = label
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
    *given, state.stranger = (f"http://127.0.0.1:{server.server_port}" for server in servers)
    getattr(fp, "inner", fp).url = given
    state.ask = ask
    yield state
    over.set()
    for server in servers:
        server.shutdown()
        server.server_close()


def test_requests_find_the_leader_and_leave_it_when_it_fails(nodes):
    assert nodes.ask(*["chat"] * 4) == "abcc"
    assert nodes.ask("other", "other") == "ac"
    nodes.leader = "b"
    assert nodes.ask("chat", "chat") == "cb"
    nodes.down = "b"
    assert nodes.ask("chat", "chat") == "baa"


def test_a_leader_is_found_once_its_responses_have_labels(nodes, monkeypatch):
    nodes.unlabelled = "c"
    assert nodes.ask(*["chat"] * 4) == "abca"
    nodes.unlabelled = ""
    monkeypatch.setattr("fastpaca._http.leaders.time", SimpleNamespace(monotonic=lambda: time.monotonic() + 61))
    assert nodes.ask("chat", "chat") == "cc"


def test_a_hung_node_is_left_before_the_timeout(nodes, fp, monkeypatch):
    monkeypatch.setattr("fastpaca._http.transport.FAILOVER_SECONDS", 1)
    getattr(fp, "inner", fp).timeout = 600
    nodes.hung = "a"
    nodes.leader = "b"
    began = time.monotonic()
    assert nodes.ask("chat", "chat") == "abb"
    assert time.monotonic() - began < 60


def test_a_response_cannot_name_another_address(nodes):
    nodes.leader = nodes.stranger
    assert nodes.ask(*["chat"] * 5) == "abcaa"
