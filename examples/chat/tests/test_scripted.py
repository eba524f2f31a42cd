"""The example as a newcomer starts it: without a model."""

from conftest import run_backend
from playwright.sync_api import expect
from test_chat import click, send, shows


def test_a_script_replies_if_no_model_is_named(model, browser, tmp_path):
    with run_backend(model, tmp_path) as url, browser.new_context() as context:
        page = context.new_page()
        page.goto(url)
        expect(page.locator("#send")).to_be_enabled()
        page.get_by_label("Message").fill("Hello")
        page.get_by_label("Message").press("Enter")
        expect(page.locator(".text").last).to_contain_text("a request of 2 messages")
        page.reload()
        expect(page.locator(".text").last).to_contain_text("For a real model")
        expect(page.locator("#stop")).to_be_hidden()
        expect(page.locator("h1")).to_have_text("Hello")


def test_the_script_remembers_another_chat_and_names_it_until_that_is_erased(model, browser, tmp_path):
    with run_backend(model, tmp_path) as url, browser.new_context() as context, browser.new_context() as strangers:
        first, second, stranger = context.new_page(), context.new_page(), strangers.new_page()
        first.goto(url)
        send(first, "My passport is in the blue drawer")
        click(first, "Stop")
        for page in (second, stranger):
            page.goto(url)
            send(page, "Where did I put my passport?")
        quote = "In another chat, you said:\nMy passport is in the blue drawer"
        shows(second, "Where did I put my passport?", quote)
        source = second.get_by_label("Sources").get_by_role("link")
        expect(source).to_have_text("My passport is in the blue drawer")
        expect(stranger.locator(".text").last).to_contain_text("scripted")
        expect(stranger.get_by_label("Sources")).to_have_count(0)

        click(second, "Regenerate")
        expect(second.get_by_text("2/2")).to_be_visible()
        shows(second, "Where did I put my passport?", quote)
        click(second, "Share")
        expect(second.locator("#shared")).to_be_visible()
        stranger.goto(second.locator("#link").evaluate("link => link.href"))
        expect(stranger.locator("article .text")).to_have_text(["Where did I put my passport?", quote])
        expect(stranger.locator("article")).to_have_count(2)

        source.click()
        expect(second.locator("h1")).to_have_text("My passport is in the blue drawer")
        second.once("dialog", lambda dialog: dialog.accept())
        click(second, "Erase")
        expect(second.locator("h1")).to_have_text("New chat")
        with second.expect_response("**/sources") as response:
            second.get_by_role("link", name="Where did I put my passport?").click()
        # What the model has repeated stays.
        shows(second, "Where did I put my passport?", quote)
        assert response.value.json() == []
        expect(source).to_have_count(0)
