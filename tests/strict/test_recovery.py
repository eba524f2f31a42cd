"""Chats against rules that Fastpaca is not told of. Their errors have no meaning, so only the fallback helps."""

import json
from collections.abc import Callable
from dataclasses import dataclass, replace

import httpx2
import pytest
from applications import APPLICATIONS, picture
from chats import Chat
from fastpaca import Fastpaca
from prompts import Bill, Prompt, Rejected, without_reasoning
from protocols import Json
from record import KEY, command

pytestmark = pytest.mark.filterwarnings("ignore:.*is deprecated")

# Whether a request has the cause of a rejection.
Cause = Callable[[Prompt, Json], bool]


def oldest(kind: str, field: str = "content") -> Callable[[Prompt, Json], Cause]:
    """The provider no longer accepts the oldest block of this kind, as after a link or a signature has expired."""

    def cause(first: Prompt, _: Json) -> Cause:
        spoilt = next(getattr(block, field) for block in first.blocks if block.kind == kind)
        return lambda prompt, _: any(block.kind == kind and getattr(block, field) == spoilt for block in prompt.blocks)

    return cause


def once(first: Prompt, _: Json) -> Cause:
    return lambda prompt, _: prompt is first


def too_many_bytes(_: Prompt, first: Json) -> Cause:
    return lambda _, request: len(json.dumps(request)) > 0.9 * len(json.dumps(first))


def irregular_roles(*_: object) -> Cause:
    def cause(_: Prompt, request: Json) -> bool:
        roles = [message["role"] for message in request["messages"] if message["role"] != "tool"]
        return "system" in roles[1:] or "user user" in " ".join(roles)

    return cause


@dataclass
class Rule:
    # Gets the first request that the rule applies to.
    cause: Callable[[Prompt, Json], Cause]
    status: int
    # The first step that removes the cause.
    step: str
    # What happens to the chat before that request.
    origin: str = "own"
    wording: str = "E4711"


RULES = {
    "transient": Rule(once, 400, "same"),
    "signature no longer verifies": Rule(oldest("reasoning"), 400, "clean"),
    "ID is unknown, after an edit": Rule(oldest("call", "id"), 404, "clean", "edit"),
    "file is forbidden, after an edit": Rule(oldest("image"), 403, "files", "edit"),
    "files are too large, in a guest's copy": Rule(oldest("image"), 413, "files", "copy"),
    "call is rejected, in an import": Rule(oldest("call"), 422, "text", "import"),
    "body is too large": Rule(too_many_bytes, 413, "half", "long"),
    "template rejects a reminder": Rule(irregular_roles, 500, "strict", "reminder", "template: E4711"),
}
REJECTED_FILE = Rule(oldest("image"), 400, "files")


@pytest.fixture(scope="module")
def fp():
    with Fastpaca.embedded(api_key=KEY) as fp:
        yield fp


@pytest.fixture(scope="module", params=APPLICATIONS)
def client(request, fp, typescript):
    """One application for all of its chats, since starting it takes longer than they do."""
    with Chat(fp, request.param, "1", APPLICATIONS[request.param]) as chat:
        yield chat


@pytest.fixture(params=[False, True], ids=["whole", "streamed"])
def streams(request):
    return request.param


@pytest.fixture
def chat(client):
    """A new chat with an image, reasoning and tool rounds, which is long enough for the prompt cache."""
    client.id = client.script.name(client.id.split(".")[0] + ".")
    client.provider.hidden_rule = None
    client.faults.clear()
    instructions = client.script.prose(1_000)
    main = client.application.models[0]
    client.change(model=main, context_tokens=100_000, instructions=instructions, recalls=False, summarises=False)
    client.ask_plainly(rounds=1, image=picture("old"))
    client.ask_plainly()
    yield client
    assert not client.faults


def impose(chat, cause, status, wording="E4711"):
    causes = []

    def rule(prompt, request):
        causes[:] = causes or [cause(prompt, request)]
        if causes[0](prompt, request):
            raise Rejected("hidden", wording, status)

    chat.provider.hidden_rule = rule


def prepare(chat, origin, tmp_path):
    conversation = chat.fp.conversation(chat.id)
    if origin == "edit":
        chat.edit()
    elif origin == "copy":
        source = chat.id
        chat.id += "-guest"
        guest = chat.fp.conversation(chat.id, context_tokens=chat.setup.context_tokens)
        guest.continue_shared(source, see="messages", **conversation.fingerprint())
    elif origin == "import":
        chat.id += "-imported"
        call = {"type": "tool_use", "name": "artifacts", "input": {"command": "create", "content": "Rain"}}
        result = {"type": "tool_result", "name": "artifacts", "content": [{"type": "text", "text": "OK"}]}
        messages = [
            {"uuid": "q", "sender": "human", "content": [{"type": "text", "text": "Write a poem."}]},
            {"uuid": "a", "sender": "assistant", "content": [call, result, {"type": "text", "text": "Here it is."}]},
        ]
        export = tmp_path / "conversations.json"
        export.write_text(json.dumps([{"uuid": chat.id, "name": "Poem", "chat_messages": messages}]))
        command(chat.fp, "import", export)
    elif origin == "long":
        turn = [{"role": role, "content": chat.script.prose(400)} for role in ("user", "assistant")]
        conversation.append(turn * 10, format="openai-chat")
    elif origin == "reminder":
        if "gpt-4.1" not in chat.application.models:
            pytest.skip("this application has no model with a chat template's protocol")
        chat.change(model="gpt-4.1", summarises=False)
        conversation.append({"role": "system", "content": "Be polite."}, format="openai-chat")


def recoveries(fp, step):
    metrics = httpx2.get(f"{fp.url}/metrics", headers={"authorization": f"Bearer {KEY}"}, trust_env=False).text
    return int(metrics.split(f'fastpaca_recoveries_total{{step="{step}"}} ')[1].split()[0])


def turn_after_a_probe(chat, rounds=0):
    """An accepted probe's reply loses its bound reasoning, so the cache ends before that reply."""
    chat.accepted_setup = None
    return chat.ask_plainly(rounds)


def are_accepted(calls):
    return [isinstance(call.outcome, Bill) for call in calls]


@pytest.mark.parametrize("name", RULES)
def test_a_chat_recovers_once_and_goes_on_as_before(chat, name, tmp_path):
    rule = RULES[name]
    # Each client has both kinds of call for the most common steps.
    streams = list(RULES).index(name) % 2 == 0
    prepare(chat, rule.origin, tmp_path)
    before = recoveries(chat.fp, rule.step)
    impose(chat, rule.cause, rule.status, rule.wording)

    calls = chat.ask_plainly(rounds=1, streams=streams, image=picture("new"))
    assert not chat.error and are_accepted(calls)[-2:] == [True, True], [str(call.outcome) for call in calls]
    assert recoveries(chat.fp, rule.step) == before + 1, [str(call.outcome) for call in calls]

    *probes, first, second = chat.ask_plainly(rounds=1, streams=not streams)
    # A probe has no earlier reasoning if the model binds that, and so lacks this cause.
    has_ended = "signature" in name and first.prompt.model.thinking == "bound"
    assert are_accepted(probes) == [False] * (rule.step != "same" and not has_ended) and not chat.error
    if has_ended:
        first, second = turn_after_a_probe(chat, rounds=1)
    assert second.outcome.cache_read > first.outcome.input - 128
    kinds = {block.kind for block in second.prompt.blocks}
    assert kinds >= {"image", "call", "result"} and ("reasoning" in kinds or not second.prompt.model.thinking)


@pytest.mark.parametrize("rule", [REJECTED_FILE, RULES["body is too large"]], ids=lambda rule: rule.step)
def test_a_step_ends_once_its_cause_has_passed(chat, rule, tmp_path):
    prepare(chat, rule.origin, tmp_path)
    impose(chat, rule.cause, rule.status)
    original, *_ = chat.ask_plainly()
    chat.ask_plainly(rounds=1)
    chat.provider.hidden_rule = None
    for call in [*chat.ask_plainly(rounds=1, streams=True), *turn_after_a_probe(chat)]:
        said = without_reasoning(original.prompt.blocks)
        assert are_accepted([call]) == [True] and without_reasoning(call.prompt.blocks)[: len(said)] == said


def test_a_call_that_is_made_again_does_not_repeat_its_probe(chat):
    impose(chat, REJECTED_FILE.cause, REJECTED_FILE.status)
    chat.ask_plainly()
    rejects = chat.provider.hidden_rule
    # A refusal is not retried, so the probe stays due, as it does if its process is killed.
    impose(chat, lambda *_: lambda *_: True, 400, "content_filter")
    assert are_accepted(chat.ask_plainly(streams=True)) == [False]
    chat.provider.hidden_rule = rejects
    seq, turn = chat.questions()[-1]
    chat.fp.rewind(chat.id, seq)
    start = len(chat.calls)
    chat.take(replace(turn, regenerates=True))
    assert are_accepted(chat.calls[start:]) == [True]


def test_a_rejection_within_a_turn_runs_no_tool_twice(chat, streams):
    def newest_call(first, _):
        known = {block.content for block in first.blocks}
        new = []

        def cause(prompt, _):
            calls = [block.content for block in prompt.blocks if block.kind == "call"]
            new[:] = new or [call for call in calls if call not in known]
            return any(call in new for call in calls)

        return cause

    impose(chat, newest_call, 400)
    assert not all(are_accepted(chat.ask_plainly(rounds=2, streams=streams)))
    assert not chat.error
    assert are_accepted(chat.ask_plainly())[-1] and not chat.error


def test_a_content_refusal_is_not_retried(chat, streams):
    impose(chat, once, 400, "Content Exists Risk")
    assert are_accepted(chat.ask_plainly(streams=streams)) == [False] and "Content Exists Risk" in chat.error


def test_an_error_that_no_step_helps_is_raised_and_leaves_no_trace(chat, streams):
    def reject(prompt, request):
        rejected.append(prompt)
        raise Rejected("hidden", f"E{len(rejected)}!")

    rejected = []
    chat.provider.hidden_rule = reject
    # For Claude, the last attempt is without the server's cache breakpoints.
    assert 4 <= len(chat.ask_plainly(streams=streams)) <= 8 and "E1!" in chat.error
    chat.provider.hidden_rule = None
    [call] = chat.ask_plainly()
    assert call.prompt.blocks[: len(rejected[0].blocks)] == rejected[0].blocks
