import asyncio
import inspect
import os
import threading

import pytest
from fastpaca import AsyncConversation, AsyncReply
from overhead import reduce_overhead
from support import Proxy

# No framework may report to its maker.
os.environ.update(LANGSMITH_TRACING="false", OPENAI_AGENTS_DISABLE_TRACING="1", PYDANTIC_AI_NO_BANNER="1")
reduce_overhead()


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
