"""What happens on a version of a framework that was not tested."""

import asyncio
import importlib
import os
import re
import sys
import typing
from pathlib import Path

import pytest
from fastpaca._adapters import versions
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langgraph import FastpacaSaver
from fastpaca.openai_agents import FastpacaSession
from fastpaca.openai_agents import _framework as agents_framework
from fastpaca.pydantic_ai import FastpacaHistory
from fastpaca.pydantic_ai import _framework as pydantic_framework
from langgraph.checkpoint.base import BaseCheckpointSaver
from pydantic_ai import messages as m

TESTS = Path(__file__).parent
ROOT = TESTS.parents[2]
ADAPTERS = {
    "langchain": FastpacaMiddleware,
    "langgraph": FastpacaSaver,
    "openai-agents": lambda client: FastpacaSession("chat", client),
    "pydantic-ai-slim": FastpacaHistory,
}


@pytest.fixture
def untested(monkeypatch):
    monkeypatch.setattr(versions, "installed", lambda package: "99.0")
    versions.verify.cache_clear()
    yield
    versions.verify.cache_clear()


def test_the_manual_and_the_requirements_name_the_tested_versions():
    table = (ROOT / "docs/clients/versions.md").read_text()
    pins = [
        dict(re.findall(r"(\S+)==(\S+)", (TESTS / name).read_text())) for name in ("oldest.txt", "requirements.txt")
    ]
    for package, (oldest, newest) in versions.TESTED.items():
        assert f"`{package}` | {oldest} | {newest} |" in table
        assert [pinned[package] for pinned in pins] == [oldest, newest]
        assert versions.installed(package) in (oldest, newest) or os.environ.get("FRAMEWORKS") == "newest"


@pytest.mark.parametrize("package", ADAPTERS)
def test_an_untested_version_that_passes_the_checks_is_used(fastpaca, untested, package):
    async def inside_an_event_loop():
        ADAPTERS[package](fastpaca)

    asyncio.run(inside_an_event_loop())


async def skips_the_hooks(self, ctx, request_context):
    return request_context


BREAKS = [
    ("pydantic-ai-slim", "pydantic_ai.capabilities.ProcessHistory._has_process_history", False),
    ("pydantic-ai-slim", "pydantic_ai.capabilities.Hooks._has_process_history", True),
    ("pydantic-ai-slim", "pydantic_ai.capabilities.CombinedCapability.before_model_request", skips_the_hooks),
    ("pydantic-ai-slim", "pydantic_ai.capabilities.CombinedCapability.prepare_model_request", skips_the_hooks),
    ("pydantic-ai-slim", "pydantic_ai.ui.vercel_ai.VercelAIAdapter.load_messages", lambda _: [m.ModelRequest([])]),
    ("langchain", "langchain_core.language_models.BaseChatModel._get_ls_params", lambda *_, **__: {}),
    ("langchain", "langchain.agents.factory._chain_async_tool_call_wrappers", lambda wrappers: wrappers[0]),
    ("langchain", "langchain.agents.middleware.SummarizationMiddleware._build_new_messages", lambda *_: []),
    ("langchain", "langgraph.pregel._algo.CONFIG_KEY_CHECKPOINT_MAP", "parents"),
    ("langgraph", "langgraph.pregel._loop.CONFIG_KEY_CHECKPOINT_MAP", "parents"),
    ("langgraph", "langgraph.pregel.main.RunControl", lambda: None),
    ("langgraph", "langgraph.checkpoint.serde.types._DeltaSnapshot._fields", ("value", "count")),
    ("openai-agents", "agents.RunState._model_responses", property(lambda _: [], lambda *_: None)),
    ("openai-agents", "agents.RunState._reasoning_item_id_policy", property(lambda _: None, lambda *_: None)),
    ("openai-agents", "agents.Handoff._agent_ref", property(lambda _: None, lambda *_: None)),
    ("openai-agents", "agents.RetryDecision.retry", property(lambda _: False, lambda *_: None)),
]


@pytest.mark.parametrize(("package", "name", "change"), BREAKS, ids=[name for _, name, _ in BREAKS])
def test_a_broken_assumption_is_rejected_with_the_versions_that_work(
    fastpaca, untested, monkeypatch, package, name, change
):
    # Some are attributes of instances.
    monkeypatch.setattr(name, change, raising=not isinstance(change, property))
    oldest, newest = versions.TESTED[package]
    with pytest.raises(RuntimeError, match=f"{package} 99.0.*'{package}>={oldest},<={newest}'"):
        ADAPTERS[package](fastpaca)


def test_every_kind_of_part_of_pydantic_ai_is_decided_on():
    def kinds(annotation):
        own = getattr(annotation, "__dict__", {}).get("part_kind")
        return {own} if own else {kind for inner in typing.get_args(annotation) for kind in kinds(inner)}

    assert kinds(m.ModelRequestPart) == {"speech", *pydantic_framework.STORED_KINDS, *pydantic_framework.RUN_KINDS}


def test_every_hook_of_the_agents_sdk_is_decided_on():
    events = ["agent_end", "agent_start", "handoff", "llm_end", "llm_start", "tool_end", "tool_start"]
    assert [f"on_{event}" for event in events] == agents_framework.HOOKS


def test_every_method_of_a_checkpointer_is_decided_on():
    inherited = {name for name in vars(BaseCheckpointSaver) if name[0] != "_" and name not in vars(FastpacaSaver)}
    assert inherited == {"get", "aget", "config_specs", "serde", "with_allowlist"}


@pytest.mark.parametrize(
    ("package", "adapter", "missing"),
    [
        ("langchain", "langchain", "langchain.agents.middleware"),
        ("langgraph-checkpoint", "langgraph", "langgraph.checkpoint.base"),
        ("openai-agents", "openai_agents", "agents"),
        ("pydantic-ai-slim", "pydantic_ai", "pydantic_ai.capabilities"),
    ],
)
def test_a_version_that_is_too_old_to_import_names_the_one_to_install(monkeypatch, package, adapter, missing):
    monkeypatch.setattr(versions, "installed", lambda name: "0.3.0" if name == package else "99.0")
    monkeypatch.setitem(sys.modules, missing, None)
    monkeypatch.delitem(sys.modules, f"fastpaca.{adapter}")
    monkeypatch.delitem(sys.modules, f"fastpaca.{adapter}._framework")
    with pytest.raises(ImportError, match=f"{package} 0.3.0.*Install '{package}>={versions.TESTED[package][0]}'$"):
        importlib.import_module(f"fastpaca.{adapter}")
