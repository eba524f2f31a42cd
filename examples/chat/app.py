"""A chat application's backend. It signs tokens, appends messages and calls the model.

It keeps no state and relays nothing: the page reads chats and replies from Fastpaca, and stops replies there.
"""

import argparse
import os
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated, Any

import uvicorn
from fastapi import Body, Cookie, Depends, FastAPI, Request, Response
from fastapi.responses import JSONResponse
from fastapi.staticfiles import StaticFiles
from fastpaca import AsyncConversation, AsyncFastpaca, Refused
from openai import AsyncOpenAI

HERE = Path(__file__).resolve().parent
INSTRUCTIONS = "You are a helpful assistant."

parser = argparse.ArgumentParser(description="A chat with the model at OPENAI_BASE_URL, stored in Fastpaca.")
parser.add_argument("--model", required=True, help="the model's name")
parser.add_argument("--port", type=int, default=8000)
parser.add_argument("--token-budget", type=int, default=8000, help="how much of a chat the model gets")
parser.add_argument("--data", default=HERE / "chats", help="where the embedded server keeps the chats")
parser.add_argument("--key-name", default="chat", help="with FASTPACA_URL: the name of FASTPACA_API_KEY")
options = parser.parse_args()

# Local model servers need no key, but the SDK does.
model = AsyncOpenAI(api_key=os.environ.get("OPENAI_API_KEY") or "none")
if os.environ.get("FASTPACA_URL"):
    fp = AsyncFastpaca(key_name=options.key_name)
else:
    origins = f"http://localhost:{options.port},http://127.0.0.1:{options.port}"
    fp = AsyncFastpaca.embedded(options.data, cors_origins=origins, indexed_metadata="user")


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    yield
    await fp.close()


app = FastAPI(lifespan=lifespan)


def sign_in(response: Response, chat_user: Annotated[str | None, Cookie(pattern="^[0-9a-f]{32}$")] = None) -> str:
    """Stands in for your login: each browser is a user."""
    user = chat_user or secrets.token_hex(16)
    response.set_cookie("chat_user", user, max_age=365 * 86400, httponly=True, samesite="strict")
    return user


User = Annotated[str, Depends(sign_in)]


async def summarise(prompt: str) -> str:
    response = await model.chat.completions.create(model=options.model, messages=[{"role": "user", "content": prompt}])
    return response.choices[0].message.content or ""


def open_chat(user: User, name: str) -> AsyncConversation:
    """The ID begins with the user, so nobody can name another user's chat."""
    settings = {"token_budget": options.token_budget, "metadata": {"user": user}}
    return fp.conversation(f"{user}/{name}", "openai-chat", summarise, **settings)


Chat = Annotated[AsyncConversation, Depends(open_chat)]


async def begin_reply(chat: AsyncConversation) -> None:
    """Returns once the reply has begun. The package writes it in the background."""

    async def call_model() -> Any:
        request = await chat.request(instructions=INSTRUCTIONS, strict=True)
        return await model.chat.completions.create(model=options.model, stream=True, **request)

    await chat.reply(call_model)


@app.post("/session")
async def session(user: User) -> dict[str, str]:
    token = fp.token(user, prefix=f"{user}/", see="messages", metadata=["title", "user"], stop=True)
    return {"url": fp.url, "user": user, "token": token}


@app.post("/chats/{name}/messages", status_code=204)
async def send(
    chat: Chat,
    text: Annotated[str, Body()],
    photo: Annotated[str | None, Body(pattern="^data:image/")] = None,
    replaces: Annotated[int | None, Body(ge=1)] = None,
    title: Annotated[str | None, Body(max_length=200)] = None,
) -> None:
    content: list[dict[str, Any]] = [{"type": "image_url", "image_url": {"url": photo}}] if photo else []
    content += [{"type": "text", "text": text}] if text else []
    await chat.append(
        {"role": "user", "content": content},
        rewind_to=replaces and replaces - 1,
        metadata={"title": title} if title else None,
        if_replying="stop",
    )
    await begin_reply(chat)


@app.post("/chats/{name}/regenerate", status_code=204)
async def regenerate(chat: Chat, question: Annotated[int, Body(embed=True, ge=1)]) -> None:
    await chat.rewind(question, if_replying="stop")
    await begin_reply(chat)


@app.post("/chats/{name}/ratings", status_code=204)
async def rate(chat: Chat, seq: Annotated[int, Body()], good: Annotated[bool, Body()]) -> None:
    await chat.note("rating", {"seq": seq, "good": good})


@app.delete("/chats/{name}", status_code=204)
async def erase(chat: Chat) -> None:
    await chat.erase()


@app.exception_handler(Refused)
async def pass_on(_: Request, rejection: Refused) -> Response:
    return JSONResponse(rejection.body, rejection.status)


app.mount("/fastpaca", StaticFiles(directory=HERE / "../../clients/typescript/dist"))
app.mount("/", StaticFiles(directory=HERE / "page", html=True))

if __name__ == "__main__":
    uvicorn.run(app, port=options.port, access_log=False)
