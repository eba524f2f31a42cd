"""What a user does on the page, and what the model gets."""

import json

from conftest import PATIENCE, until
from playwright.sync_api import expect


def send(page, text):
    expect(page.locator("#send")).to_be_enabled()
    page.get_by_label("Message").fill(text)
    page.get_by_label("Message").press("Enter")


def click(page, name):
    page.get_by_role("button", name=name, exact=True).last.click()


def shows(page, *texts, replying=False):
    expect(page.locator(".text")).to_have_text(list(texts))
    expect(page.locator("#stop")).to_be_visible(visible=replying)


def test_a_reply_survives_a_reload_and_is_stopped_from_a_second_tab(page, model):
    send(page, "Tell a story")
    call = model.next_call()
    call.say("Once ")
    shows(page, "Tell a story", "Once", replying=True)
    page.reload()
    call.say("upon")
    shows(page, "Tell a story", "Once upon", replying=True)

    second = page.context.new_page()
    second.goto("/")
    second.get_by_role("link", name="Tell a story").click()
    shows(second, "Tell a story", "Once upon", replying=True)
    click(second, "Stop")
    shows(page, "Tell a story", "Once upon")
    expect(page.get_by_text("Stopped")).to_be_visible()
    assert call.hung_up.wait(PATIENCE)

    second.once("dialog", lambda dialog: dialog.accept())
    click(second, "Erase")
    for tab in (page, second):
        shows(tab)
        expect(tab.locator("#chats a")).to_have_count(0)


def test_regenerate_rate_and_edit_with_a_photo(page, model):
    photo = {"name": "photo.png", "mimeType": "image/png", "buffer": page.screenshot()}
    page.locator("#file").set_input_files(photo)
    expect(page.locator("#preview")).to_be_visible()
    send(page, "What is this?")
    model.next_call().end("A cat")
    shows(page, "What is this?", "A cat")

    click(page, "Regenerate")
    call = model.next_call()
    assert "A cat" not in json.dumps(call.messages)
    call.end("A **page** with <b>text</b>")
    shows(page, "What is this?", "A page with <b>text</b>")
    click(page, "Good")
    expect(page.get_by_role("button", name="Good", pressed=True)).to_be_visible()
    page.reload()
    expect(page.get_by_role("button", name="Good", pressed=True)).to_be_visible()
    shows(page, "What is this?", "A page with <b>text</b>")

    for prompt in ("What colour is it?", "How large is it?"):
        click(page, "Edit")
        send(page, prompt)
        call = model.next_call()
        _, asked = call.messages
        assert asked["content"][0]["image_url"]["url"].startswith("data:image/jpeg")
        call.end("Hard to say")
        shows(page, prompt, "Hard to say")
    assert page.get_by_alt_text("A photo").evaluate("image => image.naturalWidth") == 1024


def test_a_long_chat_is_summarised_and_still_shown_whole(page, model):
    texts = []
    for turn in range(4):
        texts += [f"Question {turn}", f"Answer {turn}" + " word" * 500]
        send(page, texts[-2])
        model.next_call().end(texts[-1])
        shows(page, *texts)
    until(lambda: model.summarised)
    assert "Question 0" in model.summarised[0]

    def summary_reaches_the_model():
        click(page, "Regenerate")
        call = model.next_call()
        call.end("Short")
        shows(page, *texts[:-1], "Short")
        return "THE GIST" in call.messages[0]["content"] and "Question 0" not in json.dumps(call.messages)

    until(summary_reaches_the_model)


def test_a_failure_is_shown_and_other_users_see_nothing(page, model, browser):
    send(page, "Hello")
    model.next_call().say("Hi")
    shows(page, "Hello", "Hi", replying=True)
    send(page, "Fail, please")
    shows(page, "Hello", "Hi", "Fail, please")
    expect(page.get_by_text("No reply.")).to_be_visible()

    with browser.new_context() as context:
        stranger = context.new_page()
        stranger.goto(page.url)
        expect(stranger.locator("h1")).to_have_text("New chat")
        expect(stranger.locator("#chats a, .text")).to_have_count(0)
