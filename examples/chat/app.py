"""A chat application's backend. It signs tokens, appends messages and calls the model.

It keeps no state and relays nothing: the page reads chats and replies from Fastpaca, and stops replies there.
"""

import argparse
import asyncio
import hashlib
import os
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Annotated, Any, Literal

import scripted
import uvicorn
from fastapi import Body, Cookie, Depends, FastAPI, HTTPException, Request, Response
from fastapi.responses import JSONResponse
from fastapi.staticfiles import StaticFiles
from fastpaca import AsyncConversation, AsyncFastpaca, AsyncReply, Refused, Unreachable
from openai import AsyncOpenAI, OpenAIError
from pydantic import BaseModel, Field

HERE = Path(__file__).resolve().parent
INSTRUCTIONS = "You are a helpful assistant."
SEARCHES_MAX = 3
TITLE_PROMPT = 'A chat begins with this message: "{}"\n\nWrite a title of at most five words for it, and nothing else.'
# Where npm, or else Debian, has installed the page's libraries.
LIBRARIES = HERE / "node_modules" if (HERE / "node_modules").exists() else Path("/usr/share/nodejs")

parser = argparse.ArgumentParser(description="A chat with the model at OPENAI_BASE_URL, stored in Fastpaca.")
parser.add_argument("--model", help="the model's name; without one, a script replies")
parser.add_argument("--port", type=int, default=8000)
parser.add_argument("--context-tokens", "--token-budget", type=int, default=8000, help="the model's context size")
parser.add_argument("--no-recall", action="store_true", help="for a model that cannot call tools")
parser.add_argument("--data", default=HERE / "chats", help="where the embedded server keeps the chats")
parser.add_argument("--key-name", default="chat", help="with FASTPACA_URL: the name of FASTPACA_API_KEY")
options = parser.parse_args()

# Local model servers need no key, but the SDK does.
model = AsyncOpenAI(api_key=os.environ.get("OPENAI_API_KEY") or "none") if options.model else scripted.client()
if os.environ.get("FASTPACA_URL"):
    fp = AsyncFastpaca(key_name=options.key_name)
else:
    origins = f"http://localhost:{options.port},http://127.0.0.1:{options.port}"
    fp = AsyncFastpaca.embedded(options.data, cors_origins=origins, indexed_metadata="user,share")


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    worker = asyncio.create_task(reply_to_queued())
    yield
    worker.cancel()
    await fp.close()


app = FastAPI(lifespan=lifespan)


def sign_in(response: Response, chat_user: Annotated[str | None, Cookie(pattern="^[0-9a-f]{32}$")] = None) -> str:
    """Stands in for your login: each browser is a user."""
    cookie = chat_user or secrets.token_hex(16)
    response.set_cookie("chat_user", cookie, max_age=365 * 86400, httponly=True, samesite="strict")
    # Guests see the user in a shared chat's ID, so it must not be the cookie.
    return hashlib.sha256(cookie.encode()).hexdigest()[:32]


User = Annotated[str, Depends(sign_in)]
# Names one attempt of the page to store a message. Its retries have the same key, so the message is stored once.
Key = Annotated[str, Body()]
Rating = Literal["good", "bad"]


async def complete(prompt: str, **limits: Any) -> str:
    messages: Any = [{"role": "user", "content": prompt}]
    response = await model.chat.completions.create(model=options.model, messages=messages, **limits)
    return response.choices[0].message.content or ""


def open_chat(user: User, name: str) -> AsyncConversation:
    """The ID begins with the user, so nobody can name another user's chat."""
    settings = {"context_tokens": options.context_tokens, "model": options.model, "others": {"user": user}}
    return fp.conversation(f"{user}/{name}", "openai-chat", summarise=complete, **settings)


Chat = Annotated[AsyncConversation, Depends(open_chat)]


async def begin_reply(chat: AsyncConversation, if_version: int | None = None) -> AsyncReply:
    """Returns once the reply has begun. The package writes it in the background."""
    return await chat.reply(lambda: respond(chat), if_version=if_version)


async def respond(chat: AsyncConversation) -> AsyncIterator[Any]:
    """The chunks of the model's reply, for which it may first search the user's other chats."""
    for searches in range(SEARCHES_MAX + 1):
        tools: Any = {} if options.no_recall else {"tools": [chat.recall_others_tool()]}
        tools |= {"tool_choice": "none"} if searches == SEARCHES_MAX else {}
        request = await chat.request(instructions=INSTRUCTIONS, strict=True, **tools)
        # Fastpaca corrects its next estimate with the usage.
        request |= {"stream": True, "stream_options": {"include_usage": True}, **tools}
        calls: dict[int, Any] = {}
        async with await model.chat.completions.create(model=options.model, **request) as stream:
            async for chunk in stream:
                for piece in (piece for choice in chunk.choices for piece in choice.delta.tool_calls or ()):
                    function = {"name": piece.function.name, "arguments": ""}
                    call = calls.setdefault(piece.index, {"id": piece.id, "type": "function", "function": function})
                    call["function"]["arguments"] += piece.function.arguments or ""
                if not calls:
                    yield chunk
        if not calls:
            return
        results = [await search(chat, call) for call in calls.values()]
        await chat.append({"role": "assistant", "tool_calls": list(calls.values())}, *results, if_replying="proceed")


async def search(chat: AsyncConversation, call: dict[str, Any]) -> dict[str, str]:
    """The result is only a reference, so erasing another chat also erases its excerpts here."""
    max_tokens = min(2000, max(200, options.context_tokens // 8))
    result = await chat.recall_others(call["function"]["arguments"], max_tokens=max_tokens)
    return {"role": "tool", "tool_call_id": call["id"], "content": result}


async def reply_to_queued() -> None:
    """Finds the chats whose queued messages have joined, also if the backend that wrote the last reply has died."""
    while True:
        # With several backends, all but one get a conflict.
        with suppress(Refused, Unreachable):
            async for due in fp.conversations(queue="due"):
                user, _, name = due["id"].partition("/")
                if due["metadata"].get("user") == user:
                    await begin_reply(open_chat(user, name), due["version"])
        await asyncio.sleep(0.2)


@app.post("/session")
async def session(user: User) -> dict[str, str]:
    keys = ["user", "title", "pinned", "archived", "share"]
    token = fp.token(user, prefix=f"{user}/", see="messages", metadata=keys, stop=True, follow_seconds=3000)
    return {"url": fp.url, "user": user, "token": token}


@app.post("/chats/{name}/switch")
async def switch(chat: Chat, seq: Annotated[int, Body(embed=True, ge=1)]) -> int:
    """Continues with the branch through a message, and returns the seq that it has there."""
    return int((await chat.switch(seq, if_replying="stop"))["seq"])


@app.post("/chats/{name}/messages")
async def send(
    chat: Chat,
    key: Key,
    text: Annotated[str, Body()],
    photo: Annotated[str | None, Body()] = None,
    replaces: Annotated[int | None, Body(ge=1)] = None,
    title: Annotated[str | None, Body(max_length=200)] = None,
) -> None:
    # An edit sends its photo's link back. Any other URL would be fetched by the model's server.
    if photo and not photo.startswith(("data:image/", f"{fp.url}/v1/conversations/")):
        raise HTTPException(400, "The photo must be a data URL or a link to a stored file.")
    content: list[dict[str, Any]] = [{"type": "image_url", "image_url": {"url": photo}}] if photo else []
    content += [{"type": "text", "text": text}] if text else []
    appended = await chat.append(
        {"role": "user", "content": content},
        idempotency_key=key,
        rewind_to=replaces - 1 if replaces else None,
        metadata={"title": title} if title else None,
        if_replying="stop" if replaces else "queue",
    )
    if "queued" in appended:
        return
    if not appended.get("deduped"):
        await begin_reply(chat)
        return
    # This is rejected if an earlier attempt has begun the reply.
    with suppress(Refused):
        await begin_reply(chat, appended["version"])


@app.post("/chats/{name}/sources")
async def sources(chat: Chat, result: Annotated[str, Body(embed=True)]) -> list[dict[str, Any]]:
    """The excerpts of a search that are still available. The reference opens only this user's chats."""
    return await chat.sources(result)


@app.post("/chats/{name}/withdraw")
async def withdraw(chat: Chat, queued: Annotated[int, Body(embed=True, ge=1)]) -> None:
    await chat.withdraw(queued)


@app.post("/chats/{name}/correction")
async def correct(
    chat: Chat, key: Key, seq: Annotated[int, Body(ge=1)], text: Annotated[str, Body(min_length=1)]
) -> None:
    """Changes the text of a reply, and keeps what followed it."""
    await chat.edit(seq, {"role": "assistant", "content": text}, idempotency_key=key, if_replying="stop")


@app.post("/chats/{name}/regenerate")
async def regenerate(
    chat: Chat, prompt: Annotated[int, Body(ge=1)], old: Annotated[int | None, Body(ge=1)] = None
) -> dict[str, Any] | None:
    """Replies to a user message again. If that fails, brings the old reply back and returns the reason."""
    await chat.rewind(await switch(chat, prompt), if_replying="stop")
    reply = await begin_reply(chat)
    with suppress(Exception):
        await reply.wait()
    # Unlike `wait`, this also returns the outcome of a reply that has failed.
    outcome = await reply.stop()
    if old is None or (outcome["seqs"] and outcome["status"] != "failed"):
        return None
    try:
        await chat.switch(old, if_version=outcome["version"])
    except Refused:
        # The user has continued meanwhile.
        return None
    return {"status": outcome["status"], "error": {"type": outcome.get("error", {}).get("type")}}


@app.post("/chats/{name}/rating")
async def rate(chat: Chat, seq: Annotated[int, Body()], rating: Annotated[Rating | None, Body()] = None) -> None:
    await chat.patch_event(seq, {"rating": rating})


@app.post("/chats/{name}/title")
async def generate_title(chat: Chat, text: Annotated[str, Body(embed=True)]) -> None:
    before = await chat.get()

    def unless_renamed(now: dict[str, Any]) -> dict[str, str] | None:
        return {"title": title} if now["metadata"].get("title") == before["metadata"].get("title") else None

    with suppress(OpenAIError):
        written = await complete(TITLE_PROMPT.format(text[:1000]), max_completion_tokens=200)
        title = written.strip('"*#. \n')
        # A small model may reply to the message instead.
        if 0 < len(title) <= 60 and "\n" not in title:
            await chat.revise_metadata(unless_renamed, since=before["version"])


class Labels(BaseModel):
    """The metadata that a user may change."""

    title: str = Field("", max_length=200)
    pinned: bool = False
    archived: bool = False


@app.post("/chats/{name}/labels")
async def label(chat: Chat, labels: Labels) -> None:
    await chat.update(metadata=labels.model_dump(exclude_unset=True), touch=False)


@app.post("/chats/{name}/share")
async def share(chat: Chat) -> None:
    """Makes a link to the chat as it is now. A chat that is shared already keeps its link."""
    claims = await chat.fingerprint()

    def with_link(now: dict[str, Any]) -> dict[str, Any]:
        snapshot = {"claims": claims, "title": now["metadata"].get("title")}
        return {"share": now["metadata"].get("share") or secrets.token_hex(16), "snapshot": snapshot}

    await chat.revise_metadata(with_link, since=claims["at_version"])


@app.post("/chats/{name}/unshare")
async def unshare(chat: Chat) -> None:
    await chat.update(metadata={"share": None, "snapshot": None}, touch=False)


@app.post("/shared")
async def open_shared(secret: Annotated[str, Body(embed=True, min_length=1)]) -> dict[str, str]:
    async for found in fp.conversations(metadata={"share": secret}):
        snapshot = found["metadata"]["snapshot"]
        token = fp.token(f"guest-{secret[:8]}", conversation=found["id"], **snapshot["claims"])
        return {"url": fp.url, "id": found["id"], "title": snapshot["title"] or "Chat", "token": token}
    raise HTTPException(404, "This chat is no longer shared.")


@app.delete("/chats/{name}")
async def erase(chat: Chat) -> None:
    await chat.erase()


@app.exception_handler(Refused)
async def pass_on(_: Request, rejection: Refused) -> Response:
    return JSONResponse(rejection.body, rejection.status)


@app.exception_handler(Unreachable)
async def report_outage(_: Request, __: Unreachable) -> Response:
    return JSONResponse({"message": "The chats cannot be reached right now. Please try again."}, 503)


app.mount("/fastpaca", StaticFiles(directory=HERE / "../../clients/typescript/dist"))
app.mount("/marked", StaticFiles(directory=LIBRARIES / "marked/lib"))
app.mount("/dompurify", StaticFiles(directory=LIBRARIES / "dompurify/dist"))
app.mount("/", StaticFiles(directory=HERE / "page", html=True))

if __name__ == "__main__":
    uvicorn.run(app, port=options.port, access_log=False)
