import os
import socket
import subprocess
import sys
import threading
from urllib.parse import urlsplit

import pytest
from fastpaca import Fastpaca, Refused
from support import until, user


def is_listening(url):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", urlsplit(url).port)) == 0


def test_a_path_keeps_its_conversations(tmp_path, monkeypatch, proxy):
    monkeypatch.setenv("FASTPACA_NOT_A_SETTING", "1")
    monkeypatch.setenv("HTTP_PROXY", proxy.url)
    monkeypatch.setenv("NO_PROXY", "")
    monkeypatch.chdir(tmp_path)
    with Fastpaca.embedded("my chats") as first:
        with Fastpaca.embedded(tmp_path / "my chats") as second, pytest.raises(ValueError, match="already open"):
            assert second.url == first.url
            Fastpaca.embedded("my chats", console=False)
        first.conversation("chat").append(user("a"))
        with pytest.raises(Refused, match="401"):
            Fastpaca(first.url, "", trust_env=False).get("chat")
    assert not is_listening(first.url) and not proxy.links
    assert sum(file.stat().st_size for file in tmp_path.rglob("*")) < 40 << 20
    with Fastpaca.embedded("my chats") as again:
        assert len(again.conversation("chat").messages()) == 1


def test_a_second_process_is_told_the_remedies_for_a_reloader_and_for_workers(tmp_path, monkeypatch):
    with Fastpaca.embedded(tmp_path), monkeypatch.context() as other_process:
        other_process.setattr("fastpaca._server.running", {})
        other_process.setattr("fastpaca._server.IN_USE_SECONDS_MAX", 0)
        with pytest.raises(RuntimeError, match=r"reloader.*lifespan.*several workers.*fastpaca serve"):
            Fastpaca.embedded(tmp_path)


def test_a_reloaded_process_waits_for_the_previous_server(tmp_path, monkeypatch):
    with Fastpaca.embedded(tmp_path) as previous, monkeypatch.context() as reloaded:
        previous.put("chat")
        reloaded.setattr("fastpaca._server.running", {})
        reloaded.setattr("fastpaca._server.IN_USE_SECONDS_MAX", 60)
        threading.Timer(1, previous._server.process.stdin.close).start()
        with Fastpaca.embedded(tmp_path) as fp:
            assert fp.get("chat")["version"] == 0


def test_a_bad_setting_is_named():
    with pytest.raises(RuntimeError, match="FASTPACA_COLOUR"):
        Fastpaca.embedded(colour="blue")


@pytest.mark.parametrize("killed", [False, True])
def test_the_server_ends_with_its_process(tmp_path, killed):
    script = "from fastpaca import Fastpaca; print(Fastpaca.embedded().url, flush=True); input()"
    env = os.environ | {"TMPDIR": str(tmp_path)}
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", script], env=env, stdin=pipe, stdout=pipe, text=True) as parent:
        url = parent.stdout.readline().strip()
        assert is_listening(url) and list(tmp_path.iterdir())
        parent.kill() if killed else parent.communicate("\n")
    until(lambda: not is_listening(url))
    assert killed or not list(tmp_path.iterdir())


def test_closing_the_newest_client_allows_other_settings(tmp_path):
    with Fastpaca.embedded(tmp_path) as of_an_earlier_cell:
        of_an_earlier_cell.put("chat")
        Fastpaca.embedded(tmp_path).close()
        with Fastpaca.embedded(tmp_path, indexed_metadata="user") as fp:
            assert fp.get("chat")["version"] == 0
