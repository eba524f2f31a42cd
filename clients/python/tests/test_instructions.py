"""Compares the package's requests with the server's for `clients/instructions.json`, as the TypeScript package does.

Each combination of a format, its instructions, a policy, a log and a call is a case.
"""

import itertools
import json
from pathlib import Path
from typing import get_args

import pytest
from fastpaca import Format
from fastpaca._data.formats import sdk_arguments
from fastpaca._model_call.instructions import instruct
from fastpaca._runtime import finish
from support import assistant, user

CASES = json.loads((Path(__file__).parents[2] / "instructions.json").read_text())


def chat_with(fastpaca, id, format, policy, log):
    chat = fastpaca.conversation(id, format, policy=policy)
    system = [{"role": "system", "content": log["system"]}] if "system" in log else []
    chat.append(*system, user("One."), assistant("Yes."), format="openai-chat")
    if "summary" in log:
        finish(fastpaca._http.json("POST", f"/v1/conversations/{id}/compact", {"summary": log["summary"]}))
    chat.append(user("Two."), format="openai-chat")
    return chat


@pytest.mark.parametrize("format", get_args(Format))
def test_instructions_are_merged_as_the_server_merges_them(fastpaca, format):
    for number, (policy, log) in enumerate(itertools.product(CASES["policies"], CASES["logs"])):
        chat = chat_with(fastpaca, f"chat-{number}", format, policy, log)
        for given, call in itertools.product(CASES["strings"] + CASES["blocks"][format], CASES["calls"]):
            case = (policy, log, given, call)
            posted = {"format": format, "instructions": given, **call}
            expected = fastpaca.window(chat.id, with_instructions=True, **posted)["request"]

            window = fastpaca.window(chat.id, **posted)
            instruct(window, format, given, policy["strategy"] == "auto")
            assert window["request"] == expected, case

            expected = sdk_arguments(expected, format)
            assert chat.request(given, **call) == expected, case
            # The server places its own breakpoints differently if it does not receive the instructions.
            if "model" not in call and policy != {"strategy": "auto"}:
                assert chat.request(given) == expected, case
