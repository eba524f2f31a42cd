"""Scripts for the pure part of the LangChain adapter: from a graph's messages, its mark and the log to a plan.

A word is a message and its ID: `q` asks, `a` replies, `c` calls a tool and `r` is that call's result. In the log, `x`
is another writer's user message, and `-` precedes a rewound event. In the graph, `'` follows an edited message, and `|`
stands where the model was last called. `when` is the run's first step or a later one, a later one in a reply, the first
in a reply that has begun before the run, or the first after a hook has removed messages.
"""

import pytest
from fastpaca import Refused
from fastpaca._adapters.langchain_messages import to_event
from fastpaca.langchain import _plan
from fastpaca.langchain._graph import Graph
from langchain_core.messages import AIMessage, HumanMessage, ToolMessage

SCRIPTS = """
when        log               graph               plan
first                         q1                  append q1
first       q1 a1             q1 | a1 q2          append q2
first       q1                q1 | a1 q2          append a1 q2
first       q1 a1 x1          q1 | a1 q2          append q2
first       q1 c1 r1          q1 | q2             append q2
first       q1 a1 -q2         q1 a1 q2 | a2 q3    append q3
later       q1                q1 | c1             append c1
later       q1 c1 r1          q1 | c1 r1          append
later       q1 q2 a2          q1 | a1             append a1
later       q1 x1             q1 | a1             append, not a1
in-reply    q1 x1             q1 | a1             append a1
first                         q1 | a1 q2 q3       begin again with q3
later                         q1 | a1             begin again with
first       q1 a1             q1 |                rewind to 1
first       q1 a1 q2 a2       q1 | a1 q3          rewind to 2
first       q1 a1 q2 a2       q1 a1 q2' |         rewind to 2, append q2
first       q1 a1 q2 a2       q1' a1 q2 | a2 q3   rewind to 0, append q1 a1 q2 a2
first       q1 -a1 a2         q1 | a1 q2          rewind to 1, append a1
first       q1 a1 x1          q1' | a1 q2         edit 1
first       q1 c1 r1          q1 | c1 r1'         edit 3
in-reply    q1 c1 r1          q1 | c1 r1'         edit 3
first       q1 a1 q2 a2 x1    q1' a1 q2 | q3      rewind to 0, append q1 a1 q2
first       q1 x1 a1 q2 a2    q1' | a1 q3         rewind to 3, then edit
first       q1 a1 x1 q2 a2    q1' q2 | a2 q3      rewind to 0, append q1 q2 a2, warn of 3
hooked      q1 a1 x1          q1 |                remove 2
hooked      q1 a1 x1          q1 | a2             replace a1
in-begun    q1 a1             q1 |                reject with replying
"""


def message(word):
    id = word.strip("-'")
    if id[0] == "c":
        return AIMessage("", id=id, tool_calls=[{"id": id[1:], "name": "pay", "args": {}}])
    if id[0] == "r":
        return ToolMessage(word, id=id, tool_call_id=id[1:])
    return (AIMessage if id[0] == "a" else HumanMessage)(word.strip("-"), id=id)


def event(seq, word):
    stored = to_event(message(word))
    stored |= {"seq": seq, "inserted_at": str(seq), "parts": stored.pop("content"), "taken_back": word[0] == "-"}
    return stored | {"metadata": {}} if word[0] == "x" else stored


def graph_of(when, words, log):
    covered = words.split("|")[0].split() * ("|" in words)
    state = {"messages": list(map(message, words.replace("|", "").split()))}
    state["fastpaca_running"] = when in ("later", "in-reply")
    if covered:
        stored = [message(word.strip("'")) for word in covered]
        seq = next((each["seq"] for each in log if each["id"] == stored[-1].id), 1)
        digest = Graph("chat", {"messages": stored}, True, ()).digest(len(stored))
        state["fastpaca_stored"] = {"id": stored[-1].id, "seq": seq, "inserted_at": str(seq), "digest": digest}
    before_hooks = [message(each["id"]) for each in log if when == "hooked" and each["metadata"]]
    return Graph("chat", state, True, before_hooks)


def planned(graph, log, *, in_reply):
    def words(verb, items):
        return " ".join([verb, *(str(getattr(item, "id", item)) for item in items)])

    plan = _plan.plan(graph, log[graph.mark.get("seq", 1) - 1 :], in_reply=in_reply)
    match _plan.way_back(graph, log, has_begun=in_reply) if isinstance(plan, _plan.GoBack) else plan:
        case _plan.Append(messages, outdated):
            return words("append", messages) + words(", not", outdated) * bool(outdated)
        case _plan.BeginAgain(messages):
            return words("begin again with", messages)
        case _plan.Edit(verdicts):
            return words("edit", (verdict.seq for verdict in verdicts))
        case _plan.Remove(events, replacements):
            return words("remove", (event["seq"] for event in events)) if events else words("replace", replacements)
        case _plan.Rewind(to_seq, events, then_edits, foreign):
            again = words(", append", (each["id"] for each in events)) * bool(events)
            rest = ", then edit" * then_edits + words(", warn of", foreign) * bool(foreign)
            return f"rewind to {to_seq}{again}{rest}"


@pytest.mark.parametrize("script", SCRIPTS.strip().splitlines()[1:], ids=lambda line: " ".join(line.split()))
def test_the_plan_follows_from_the_messages_the_mark_and_the_log(script):
    when, stored, words, expected = (script[a:b].strip() for a, b in ((0, 12), (12, 30), (30, 50), (50, None)))
    log = [event(seq, word) for seq, word in enumerate(stored.split(), 1)]
    try:
        plan = planned(graph_of(when, words, log), log, in_reply=when.startswith("in-"))
    except Refused as rejection:
        plan = f"reject with {rejection.code}"
    assert plan == expected
