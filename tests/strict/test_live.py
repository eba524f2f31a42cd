"""The command for real providers, against the strict one."""

import itertools
import re

import live
import pytest
from provider import Provider, Says


@pytest.fixture
def provider(monkeypatch):
    """Calls the tool once for each question."""
    numbers = itertools.count()

    def respond(prompt):
        id = f"reply{next(numbers)}"
        if "What is its serial?" in prompt.blocks[-1].content and "<conversation>" not in prompt.blocks[-1].content:
            return Says(id, "", [("look_up", {"crate": "C-1"})])
        return Says(id, "It is on the third shelf.")

    with Provider(respond) as provider:
        for name in ("ANTHROPIC", "OPENAI"):
            monkeypatch.setenv(f"{name}_BASE_URL", provider.url)
            monkeypatch.setenv(f"{name}_API_KEY", "none")
        yield provider


def billed(provider):
    return sum(call.outcome.input for call in provider.calls)


@pytest.mark.parametrize("arguments", [["claude-sonnet-5-5"], ["gpt-5.6"], ["gpt-4.1", "--format", "openai-chat"]])
def test_it_reports_whole_chats_below_its_default_ceiling(provider, capsys, arguments):
    assert live.main(arguments) == 0
    report = capsys.readouterr().out
    assert re.search(r"20 calls, 10 tool calls, [1-9] cuts", report) and re.search(r"[1-9] summaries", report)
    assert report.count("0 rejections") == report.count("our counts") == 3
    assert sum(int(n.replace(",", "")) for n in re.findall(r"of ([\d,]+) input", report)) == billed(provider)


def test_it_stops_before_it_exceeds_its_ceiling(provider, capsys):
    assert live.main(["gpt-5.6", "--tokens-max", "30000"]) == 3
    assert 0 < billed(provider) < 30_000
    assert "at most 30,000 tokens" in capsys.readouterr().out.splitlines()[0]


def test_it_reports_a_rejection_that_was_recovered_from(provider, capsys):
    provider.contexts["claude-sonnet-5-5"] = 9_000
    assert live.main(["claude-sonnet-5-5"]) == 1
    assert re.search(r"[1-9] rejections, 0 failed turns\n  rejected: ", capsys.readouterr().out)
