"""The client of Fastpaca, a server that stores conversations and builds the next request for the model.

    fp = Fastpaca.embedded("./chats")  # in production: Fastpaca(url, key)
    chat = fp.conversation("chat-1", format="anthropic", context_tokens=200_000)
    chat.append({"role": "user", "content": "Is A-19 in stock?"})
    chat.complete(lambda request: model.messages.create(model=MODEL, max_tokens=1_000, **request))

The adapters `fastpaca.langchain`, `fastpaca.openai_agents` and `fastpaca.pydantic_ai` are imported separately.
"""

from ._blocking import Conversation, Fastpaca, Reply, Streams
from ._client import AsyncFastpaca
from ._conversation import AsyncConversation, Summarise
from ._http import ATTEMPTS_MAX, Refused, Unreachable
from ._http.transport import SILENCE_MAX, pause
from ._reply import AsyncReply
from ._streams import AsyncStreams
from ._types import (
    Appended,
    Base,
    ConversationPage,
    Format,
    FoundConversations,
    FoundEvents,
    Json,
    Outcome,
    Settings,
    Synced,
)

__all__ = [
    "ATTEMPTS_MAX",
    "SILENCE_MAX",
    "Appended",
    "AsyncConversation",
    "AsyncFastpaca",
    "AsyncReply",
    "AsyncStreams",
    "Base",
    "Conversation",
    "ConversationPage",
    "Fastpaca",
    "Format",
    "FoundConversations",
    "FoundEvents",
    "Json",
    "Outcome",
    "Refused",
    "Reply",
    "Settings",
    "Streams",
    "Summarise",
    "Synced",
    "Unreachable",
    "pause",
]
