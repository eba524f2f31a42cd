"""Runs `clients/scenarios.json`, as the TypeScript package does, so that both agree in names and behaviour.

A step calls a method of the `client` or of the `chat`, or takes a `new` handle. The `result` or the `error` must have
the given fields, and `*` in a text stands for anything. `$NAME` is an ID, or a field that an earlier step has kept.
The argument `{"returns": VALUE}` is a function.
"""

import json
import re
import uuid
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

import pytest
from fastpaca import Refused

SCENARIOS = json.loads((Path(__file__).parents[2] / "scenarios.json").read_text())


def part_of(actual, expected):
    """What `actual` has in the places that `expected` names."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        return {name: part_of(actual[name], value) for name, value in expected.items() if name in actual}
    if isinstance(expected, list) and isinstance(actual, list) and len(actual) == len(expected):
        return list(map(part_of, actual, expected))
    return expected if isinstance(expected, str) and fnmatchcase(str(actual), expected) else actual


def argument(given):
    return (lambda *_: given["returns"]) if isinstance(given, dict) and "returns" in given else given


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario["name"])
def test_scenario(fp, scenario):
    id = str(uuid.uuid4())
    kept = {"id": id, "other": f"{id}-other"}
    chat = fp.conversation(id, **scenario["conversation"])
    for given in scenario["steps"]:
        step = json.loads(re.sub(r'"\$(\w+)"', lambda name: json.dumps(kept[name[1]]), json.dumps(given)))
        if step["call"] == "new":
            chat = fp.conversation(id, **scenario["conversation"])
            continue
        target, method = step["call"].split(".")
        try:
            result = getattr(chat if target == "chat" else fp, method)(
                *map(argument, step.get("args", [])), **step.get("options", {})
            )
            outcome = {"result": list(result) if isinstance(result, Iterator) else result}
        except Refused as error:
            outcome = {"error": {name: getattr(error, name) for name in ("status", "code", "details", "body")}}
        expected = {name: step[name] for name in ("result", "error") if name in step}
        assert (part_of(outcome, expected), "error" in outcome) == (expected, "error" in step), (step, outcome)
        if "keep" in step:
            kept[step["keep"]] = outcome["result"][step["keep"]]
