"""Contains the adapters' shared code, which is their only access to the client's private attributes.

A `Store` creates an adapter's conversation handles, a `Chat` is one such handle, and a `Run` saves one run of an agent.
`events` converts messages. No adapter uses a private attribute of the client or of another adapter, which the linter
checks.
"""

from .chat import Chat
from .run import Run
from .store import Store

__all__ = ["Chat", "Run", "Store"]
