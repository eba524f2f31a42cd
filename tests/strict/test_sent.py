"""The read of what a reply was sent, against the prompts that the provider really got."""

import json
import os
import re
from collections import Counter
from collections.abc import Iterable

import pytest
from applications import APPLICATIONS
from chats import Chat
from fastpaca import Fastpaca
from prompts import Prompt, Rejected
from protocols import Json
from provider import Says
from record import KEY, command

SEED = os.environ.get("FASTPACA_SEED", "1")

pytestmark = [pytest.mark.usefixtures("typescript"), pytest.mark.filterwarnings("ignore:.*is deprecated")]


class RecordedChat(Chat):
    """Keeps the prompt of each response, by the first name in that response."""

    prompts: dict[str, Prompt]

    def respond(self, prompt: Prompt) -> Says:
        says = super().respond(prompt)
        for name in names([says.text, json.dumps(says.calls)]):
            self.prompts.setdefault(name, prompt)
        return says


def names(texts: Iterable[str]) -> list[str]:
    """Every user message, text of a reply and tool call of the script has a name of its own."""
    return re.findall(rf'(?:question|reply|(?<=")crate){SEED}x\d+', " ".join(texts))


def names_in(event: Json) -> list[str]:
    """Those that begin a text or are a call's argument. Signatures, IDs and results may repeat names."""
    starts = r'"text": |"crate": |"arguments": "\{\\"crate\\": ?\\'
    return names(re.findall(rf'(?:{starts})("\w+)', json.dumps(event["parts"])))


def cleared_arguments(sent: Json) -> set[str]:
    """The AI SDK has a call and its result in one part, so cutting the result also cuts the call's arguments."""
    cut = [it for it in sent["ranges"] if {"shortened", "results_cleared"} & set(it["reasons"])]
    events = [event for event in sent["events"] if any(it["from_seq"] <= event["seq"] <= it["to_seq"] for it in cut)]
    return set(names_in({"parts": [part for event in events for part in event["parts"] if "output" in part]}))


def check(fp: Fastpaca, id: str, prompts: dict[str, Prompt]) -> Counter[str]:
    """Checks every reply in the log, and counts the statuses and reasons."""
    chat = fp.conversation(id)
    seen = Counter[str]()
    for reply in chat.events():
        receipt = reply["metadata"].get("window", {}).get("receipt")
        if not receipt or not (own := [name for name in names_in(reply) if name in prompts]):
            continue
        assert len(receipt.partition("~")[0].partition(":")[2]) < 150
        sent = chat.sent(reply["seq"])
        seen.update([sent["status"], *(word for it in sent["ranges"] for word in [it["state"], *it["reasons"]])])
        if not sent["ranges"] or any(it["state"] == "unknown" for it in sent["ranges"]):
            assert sent["message"]
            continue
        prompt = prompts[own[0]]
        where = f"reply {reply['seq']} of {id}, FASTPACA_SEED={SEED}: {receipt}"
        got = names(block.content for block in prompt.blocks if block.kind in ("text", "call"))
        named = {name for event in sent["events"] for name in names_in(event)}
        assert named - cleared_arguments(sent) <= set(got) <= named, where
        assert sent["model"] == prompt.model.name, where
        has_summary = any("Some are damaged." in block.content for block in prompt.blocks if block.kind == "text")
        assert has_summary == any(it["state"] == "summarised" for it in sent["ranges"]), where
        if not any("omitted" in block.content or "cleared" in block.content for block in prompt.blocks):
            assert not {"shortened", "results_cleared"} & {word for it in sent["ranges"] for word in it["reasons"]}
    return seen


@pytest.mark.parametrize("client", APPLICATIONS)
def test_the_read_names_the_messages_that_the_provider_got(client, tmp_path):
    with Fastpaca.embedded(api_key=KEY) as fp, RecordedChat(fp, client, SEED, APPLICATIONS[client]) as chat:
        chat.prompts = {}
        chat.change(context_tokens=6_000)
        chat.run(30, changes=True)
        for action in [chat.edit, chat.regenerate, chat.switch, chat.fork]:
            action()
            chat.ask()
        rejections = [Rejected("hidden", "E4711"), Rejected("hidden", "E4711")]

        def reject(*_: object) -> None:
            if rejections:
                raise rejections.pop()

        chat.finish_summaries()
        chat.provider.hidden_rule = reject
        chat.ask_plainly()
        chat.ask_plainly()
        chat.finish_summaries()

        seen = check(fp, chat.id, chat.prompts)
        print(client, seen)
        assert seen["recorded"] + seen["first_step_only"] > 10 and not seen["unknown"], seen
        assert seen["summarised"] and seen["taken_back"], seen
        if client not in ("python", "ai-sdk"):
            return
        command(fp, "backup", tmp_path / "backup")
        command(fp, "export", chat.id, "--output", tmp_path / "export")

    with Fastpaca.embedded(api_key=KEY) as fp:
        command(fp, "restore", "--from-backup", tmp_path / "backup")
        assert check(fp, chat.id, chat.prompts) == seen
        command(fp, "import", tmp_path / "export", "--prefix", "imported-")
        # An export lacks the summaries that newer ones have replaced.
        imported = check(fp, f"imported-{chat.id}", chat.prompts)
        print(client, imported)
        assert all(imported[word] == seen[word] for word in ["whole", "reduced", "left_out", "unknown"]), imported
