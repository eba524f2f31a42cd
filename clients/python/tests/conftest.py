import asyncio
import inspect
import itertools
import os
import threading
from collections import defaultdict

import pytest
from fastpaca import AsyncConversation, AsyncReply
from overhead import reduce_overhead
from support import Proxy

# No framework may report to its maker.
os.environ.update(LANGSMITH_TRACING="false", OPENAI_AGENTS_DISABLE_TRACING="1", PYDANTIC_AI_NO_BANNER="1")
reduce_overhead()


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """Drops most cases of the matrices with the mark `covering`, unless `SEEDS` asks for a long run."""
    matrices = defaultdict(list)
    for item in items:
        if (mark := item.get_closest_marker("covering")) and "SEEDS" not in os.environ:
            matrices[item.function, mark.args[0]].append(item)
    for (_, size), cases in matrices.items():
        new = {case: set(itertools.combinations(values_of(case), size)) for case in cases}
        while any(new.values()):
            covered = new.pop(max(new, key=lambda case: len(new[case])))
            new = {case: combinations - covered for case, combinations in new.items()}
        items[:] = [item for item in items if item not in new]


def values_of(case: pytest.Function) -> list[str]:
    """One for each `parametrize`, whose names vary together."""
    axes = [mark.args[0] for mark in case.iter_markers("parametrize")]
    names = [[axis] if isinstance(axis, str) else axis for axis in axes]
    return [repr({name: case.callspec.params[name] for name in axis}) for axis in names]


class Driven:
    """Gives an asynchronous object the blocking interface, so that one test covers both clients."""

    def __init__(self, inner, loop):
        self.inner = inner
        self.loop = loop

    def run(self, work):
        async def wait():
            return await work

        return asyncio.run_coroutine_threadsafe(wait(), self.loop).result(60)

    def iterate(self, items):
        try:
            while (item := self.run(anext(items, self))) is not self:
                yield item
        finally:
            if self.loop.is_running():
                self.run(items.aclose())

    def __iter__(self):
        return self.iterate(aiter(self.inner))

    def __getattr__(self, name):
        def call(*args, **kwargs):
            result = attribute(*args, **kwargs)
            if inspect.isasyncgen(result):
                return self.iterate(result)
            if inspect.iscoroutine(result):
                result = self.run(result)
            return Driven(result, self.loop) if isinstance(result, AsyncConversation | AsyncReply) else result

        attribute = getattr(self.inner, name)
        return call if callable(attribute) else attribute


@pytest.fixture(params=["blocking", "async"])
def fp(request):
    if request.param == "blocking":
        yield request.getfixturevalue("fastpaca")
        return
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    client = Driven(request.getfixturevalue("async_fastpaca"), loop)
    yield client
    client.close()
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


@pytest.fixture
def proxy(fastpaca_server):
    with Proxy(fastpaca_server.url) as proxy:
        yield proxy


@pytest.fixture
def proxied(fp, proxy, monkeypatch):
    """The client, behind the proxy and without pauses between attempts."""
    for module in ("_http.transport", "_endpoints"):
        monkeypatch.setattr(f"fastpaca.{module}.pause", lambda attempt: 0.01)
    getattr(fp, "inner", fp).url = proxy.url
    return fp
