"""The example as a newcomer starts it: without a model."""

from conftest import run_backend
from playwright.sync_api import expect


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
