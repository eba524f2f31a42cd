"""The Agents SDK's own session tests, with `FastpacaSession` in place of `SQLiteSession`.

`.ci/check/packages` downloads the SDK's source distribution, and names its folder in `AGENTS_SDK_SOURCE`.
"""

import importlib
import os
import re
import sys

import pytest
from fastpaca.openai_agents import FastpacaSession

if "AGENTS_SDK_SOURCE" not in os.environ:
    pytest.skip("AGENTS_SDK_SOURCE is not set", allow_module_level=True)
sys.path.append(os.environ["AGENTS_SDK_SOURCE"])
MODULES = [importlib.import_module(f"tests.memory.{name}") for name in ("test_session", "test_session_limit")]

# These test SQLite's connections, locks, transactions and rows.
SQLITE_ONLY = re.compile("connection|closed_rejects|corrupt|null_row|lock|rolls_back|post_commit")

for module in MODULES:
    tests = {name: test for name, test in vars(module).items() if name.startswith("test_")}
    globals().update({name: test for name, test in tests.items() if not SQLITE_ONLY.search(name)})


@pytest.fixture(autouse=True)
def replace_sqlite(fastpaca, monkeypatch):
    class Session(FastpacaSession):
        def __init__(self, session_id, db_path=None, **options):
            super().__init__(session_id, fastpaca, **options)

        def close(self):
            pass

    for module in MODULES:
        monkeypatch.setattr(module, "SQLiteSession", Session)
