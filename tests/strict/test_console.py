"""The console's view of what a reply was sent, in Chromium, against the prompts that real adapters have made."""

import re
import shutil
from collections.abc import Iterator

import pytest
from applications import APPLICATIONS
from chats import Chat
from fastpaca import Fastpaca
from playwright.sync_api import Page, expect, sync_playwright
from prompts import Prompt
from provider import Says
from record import KEY

CHROMIUM = shutil.which("chromium-headless-shell") or shutil.which("chromium")
TURNS_MAX = 60
PATIENCE_MS = 60_000

pytestmark = [
    pytest.mark.skipif(CHROMIUM is None, reason="Install chromium."),
    pytest.mark.usefixtures("typescript"),
    pytest.mark.filterwarnings("ignore:.*is deprecated"),
]


class ForgetfulChat(Chat):
    """Keeps the names of the user messages in the newest prompt."""

    received: list[str]

    def respond(self, prompt: Prompt) -> Says:
        self.received = re.findall(r"question\w+", " ".join(it.content for it in prompt.blocks if it.kind == "text"))
        return super().respond(prompt)

    def forgotten(self) -> list[str]:
        return [name for name in self.turns if name not in self.received]


@pytest.fixture
def page() -> Iterator[Page]:
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-proxy-server"]).new_page()


@pytest.mark.parametrize("client", ["pydantic-ai", "ai-sdk"])
def test_the_console_says_which_user_messages_reached_the_model(client: str, page: Page) -> None:
    with Fastpaca.embedded(api_key=KEY) as fp, ForgetfulChat(fp, client, "1", APPLICATIONS[client]) as chat:
        chat.change(context_tokens=6_000, summarises=False)
        while not chat.forgotten():
            assert len(chat.turns) < TURNS_MAX, "no cut"
            chat.ask()
            chat.ask_plainly(rounds=1)

        page.goto(f"{fp.url}/console#/conversations/{chat.id}")
        page.get_by_label("Key", exact=True).fill(KEY)
        page.get_by_role("button", name="Use this key").click()
        page.get_by_role("link", name="What was sent").last.click()
        expect(page.locator(".facts")).to_contain_text(chat.setup.model, timeout=PATIENCE_MS)
        for name, verdict in [(chat.received[-1], "Yes, it reached"), (chat.forgotten()[0], "No, it did not reach")]:
            page.get_by_label("Did a word reach the model?").fill(name.upper())
            page.get_by_role("button", name="Find").click()
            expect(page.locator(".found h2")).to_contain_text(verdict, timeout=PATIENCE_MS)
