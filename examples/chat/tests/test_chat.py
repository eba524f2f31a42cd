"""What a user does on the page, and what the model gets."""

import json
import os
import re
import socket

from conftest import PATIENCE, free_port, listening, run_backend, until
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
    expect(page.locator("h1")).to_have_text("A fine title")
    page.reload()
    call.say("upon")
    shows(page, "Tell a story", "Once upon", replying=True)

    second = page.context.new_page()
    second.goto("/")
    second.get_by_role("link", name="A fine title").click()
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


def test_the_focus_survives_ratings_and_arrows_and_an_outage_is_shown(page, model):
    send(page, "Pick a name")
    model.next_call().end("Ada")
    click(page, "Regenerate")
    model.next_call().end("Ben")
    shows(page, "Pick a name", "Ben")
    focused = page.locator(":focus")
    click(page, "Good")
    expect(focused).to_have_attribute("aria-pressed", "true")
    click(page, "Previous version")
    shows(page, "Pick a name", "Ada")
    expect(focused).to_have_accessible_name("Next version")

    page.route("**/stream?*", lambda route: route.abort())
    page.keyboard.press("Enter")
    expect(page.get_by_text("The connection is lost")).to_be_visible()
    page.unroute_all()
    expect(page.get_by_text("The connection is lost")).to_be_hidden()
    shows(page, "Pick a name", "Ben")


def test_versions_ratings_and_an_edit_with_a_photo(page, model):
    photo = {"name": "photo.png", "mimeType": "image/png", "buffer": page.screenshot()}
    page.locator("#file").set_input_files(photo)
    expect(page.locator("#preview")).to_be_visible()
    send(page, "What is this?")
    model.next_call().end("A cat")
    click(page, "Good")

    click(page, "Regenerate")
    call = model.next_call()
    assert "A cat" not in json.dumps(call.messages)
    call.end("A page")
    expect(page.get_by_text("2/2")).to_be_visible()
    click(page, "Previous version")
    shows(page, "What is this?", "A cat")
    # Looking has changed nothing.
    page.reload()
    shows(page, "What is this?", "A page")

    click(page, "Previous version")
    shows(page, "What is this?", "A cat")
    send(page, "Which colour?")
    call = model.next_call()
    assert call.messages[2]["content"] == "A cat"
    call.end("Grey")
    shows(page, "What is this?", "A cat", "Which colour?", "Grey")
    expect(page.locator("article", has_text="A cat").get_by_role("button", pressed=True)).to_have_text("Good")

    page.get_by_role("button", name="Edit").first.click()
    send(page, "How large is it?")
    call = model.next_call()
    _, asked = call.messages
    assert asked["content"][0]["image_url"]["url"].startswith("data:image/jpeg")
    call.end("Hard to say")
    shows(page, "How large is it?", "Hard to say")
    expect(page.get_by_alt_text("A photo")).to_have_attribute("src", re.compile("/files/"))
    expect(page.get_by_alt_text("A photo")).to_have_js_property("naturalWidth", 1024)


def test_a_correction_keeps_what_followed(page, model):
    send(page, "Capital of Australia?")
    model.next_call().end("Sydney")
    shows(page, "Capital of Australia?", "Sydney")
    send(page, "Thanks")
    model.next_call().end("Welcome")
    shows(page, "Capital of Australia?", "Sydney", "Thanks", "Welcome")
    page.get_by_role("button", name="Correct").first.click()
    send(page, "Canberra")
    shows(page, "Capital of Australia?", "Canberra", "Thanks", "Welcome")
    send(page, "Bye")
    call = model.next_call()
    assert "Canberra" in json.dumps(call.messages) and "Sydney" not in json.dumps(call.messages)
    call.end("Bye!")
    click(page, "Previous version")
    shows(page, "Capital of Australia?", "Sydney", "Thanks", "Welcome")


def test_messages_sent_during_a_reply_wait_for_it(page, model):
    send(page, "Plan three days")
    call = model.next_call()
    call.say("Day one")
    shows(page, "Plan three days", "Day one", replying=True)
    for text in ("Make it five", "In Oslo"):
        send(page, text)
    shows(page, "Plan three days", "Day one", "Make it five", "In Oslo", replying=True)
    page.reload()
    expect(page.get_by_text("Queued")).to_have_count(2)
    click(page, "Withdraw")
    shows(page, "Plan three days", "Day one", "Make it five", replying=True)
    call.end(".")
    call = model.next_call()
    assert "Make it five" in json.dumps(call.messages[-1]) and "Oslo" not in json.dumps(call.messages)
    call.end("Five days")
    shows(page, "Plan three days", "Day one.", "Make it five", "Five days")


def test_a_regenerate_without_text_is_undone_unless_the_user_continues(page, model):
    send(page, "Hello")
    model.next_call().end("Hi")
    click(page, "Regenerate")
    model.next_call()
    click(page, "Stop")
    expect(page.locator("#problem")).to_contain_text("The previous reply is back")
    shows(page, "Hello", "Hi")

    with page.expect_response("**/regenerate") as regenerated:
        click(page, "Regenerate")
        model.next_call()
        send(page, "Never mind")
        expect(page.get_by_text("Queued")).to_be_visible()
        click(page, "Stop")
    assert regenerated.value.json() is None
    model.next_call().end("Fine")
    shows(page, "Hello", "Never mind", "Fine")


def test_markdown_is_harmless_and_a_chat_is_labelled_found_and_shared(page, model, browser):
    requests = []
    page.on("request", lambda request: requests.append(request.url))
    reply = "| Day |\n| - |\n| Lisbon |\n\n```\n<b>\n```\n<img src=/leak> ![map](/leak) [go](javascript:alert(1))"
    send(page, "Plan a 🙂 trip")
    model.next_call().end(reply)
    expect(page.locator("td, pre")).to_have_text(["Lisbon", "<b>"])
    expect(page.locator(".text p")).to_have_text("<img src=/leak> map go")
    expect(page.locator(".text [href]")).to_have_text(["map"])
    expect(page.locator("#stop")).to_be_hidden()
    click(page, "Copy")
    assert page.evaluate("navigator.clipboard.readText()") == reply

    expect(page.locator("h1")).to_have_text("A fine title")
    page.once("dialog", lambda dialog: dialog.accept("Holiday"))
    click(page, "Rename")
    click(page, "Pin")
    expect(page.locator("#chats > *")).to_have_text(["Pinned", "Holiday", "Recent"])
    click(page, "Archive")
    expect(page.locator("#chats > *")).to_have_count(0)
    page.get_by_label("Search").fill("TRIP")
    expect(page.locator("#chats mark")).to_have_text("trip")
    assert not any("leak" in url for url in requests)

    click(page, "Share")
    link = page.get_by_role("link", name="this link").evaluate("link => link.href")
    page.get_by_label("Search").fill(link[-8:])
    expect(page.locator("#chats > *")).to_have_text(["Nothing found"])
    send(page, "A later secret")
    model.next_call().end("Noted")
    with browser.new_context() as context:
        guest = context.new_page()
        guest.goto(link)
        expect(guest.locator("h1, .user .text, td")).to_have_text(["Holiday", "Plan a 🙂 trip", "Lisbon"])
        click(page, "Stop sharing")
        expect(page.locator("#shared")).to_be_hidden()
        guest.reload()
        expect(guest.locator("h1")).to_have_text("This chat is no longer shared.")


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
        return "THE GIST" in call.messages[0]["content"] and "Answer 0" not in json.dumps(call.messages)

    until(summary_reaches_the_model)


def test_a_failure_is_shown_and_other_users_see_nothing(page, model, browser, monkeypatch):
    send(page, "Hello")
    model.next_call().say("Hi")
    shows(page, "Hello", "Hi", replying=True)
    monkeypatch.setattr(model, "is_failing", True)
    click(page, "Stop")
    shows(page, "Hello", "Hi")
    send(page, "Go on")
    shows(page, "Hello", "Hi", "Go on")
    expect(page.get_by_text("rejected the API key")).to_be_visible()
    model.is_failing = False
    click(page, "Try again")
    model.next_call().end("Well", "length")
    expect(page.get_by_text("limit of tokens")).to_be_visible()
    model.is_failing = True
    click(page, "Regenerate")
    expect(page.locator("#problem")).to_contain_text("rejected the API key")
    shows(page, "Hello", "Hi", "Go on", "Well")

    with browser.new_context() as context:
        stranger = context.new_page()
        stranger.goto(page.url)
        expect(stranger.locator("h1")).to_have_text("New chat")
        expect(stranger.locator("#chats a, .text")).to_have_count(0)


def test_the_composer_waits_for_the_session(page, model):
    held = []
    page.route("**/session", lambda route: held.append(route), times=1)
    with page.expect_request("**/session"):
        page.reload()
    expect(page.get_by_label("Message")).to_be_disabled()
    expect(page.locator("#send")).to_be_disabled()
    held[0].continue_()
    expect(page.get_by_label("Message")).to_be_focused()
    send(page, "Hello")
    model.next_call().say("Hi")
    shows(page, "Hello", "Hi", replying=True)


def test_a_page_that_loads_during_an_outage_fills_afterwards(page, model):
    send(page, "Hello")
    model.next_call().end("Hi")
    expect(page.locator("h1")).to_have_text("A fine title")
    page.route("**/v1/**", lambda route: route.abort())
    page.reload()
    expect(page.locator("#offline")).to_be_visible()
    page.unroute_all()
    shows(page, "Hello", "Hi")
    expect(page.locator("#chats a, h1")).to_have_text(["A fine title"] * 2)
    expect(page.locator("#offline")).to_be_hidden()


def test_the_error_of_an_outage_ends_with_it(browser, backend):
    with browser.new_page() as page:
        page.route(re.compile("/v1/|/messages$"), lambda route: route.abort())
        page.goto(backend)
        expect(page.locator("#offline")).to_be_visible()
        send(page, "Hello")
        expect(page.locator("#problem")).to_contain_text("cannot be reached")
        page.unroute_all()
        expect(page.locator("#problem")).to_be_empty()
        expect(page.get_by_label("Message")).to_have_value("Hello")


def test_a_message_that_cannot_be_stored_stays_in_the_composer(browser, model, tmp_path):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        down = {"FASTPACA_URL": f"http://127.0.0.1:{closed.getsockname()[1]}", "FASTPACA_API_KEY": "k" * 32}
        with run_backend(model, tmp_path, **down) as url, browser.new_page() as page:
            page.goto(url)
            expect(page.locator("h1")).to_have_text("New chat")
            send(page, "Hello")
            expect(page.locator("#problem")).to_contain_text("cannot be reached right now")
            expect(page.get_by_label("Message")).to_have_value("Hello")


def begin_chat(page, model, text, reply):
    """Returns the new chat's address."""
    page.get_by_role("link", name="New chat").click()
    shows(page)
    send(page, text)
    model.next_call().end(reply)
    shows(page, text, reply)
    return page.url


def send_twice(page, text, route="messages"):
    """The backend handles the first attempt, but its response is lost."""
    page.route(f"**/{route}", lambda route: (route.fetch(), route.abort()), times=1)
    send(page, text)
    expect(page.locator("#problem")).to_contain_text("cannot be reached")
    expect(page.get_by_label("Message")).to_have_value(text)
    with page.expect_response(f"**/{route}") as retry:
        click(page, "Send")
    assert retry.value.ok


def test_every_version_of_a_reply_that_has_searched_can_be_reached(page, model):
    begin_chat(page, model, "Where do I live?", "No idea")
    click(page, "Regenerate")
    model.next_call().search("home")
    model.next_call().end("Bergen")
    shows(page, "Where do I live?", "Bergen")
    click(page, "Correct")
    send(page, "Oslo")
    shows(page, "Where do I live?", "Oslo")
    expect(page.get_by_text("3/3")).to_be_visible()
    for reply in ("Bergen", "No idea"):
        click(page, "Previous version")
        shows(page, "Where do I live?", reply)


def test_a_draft_stays_with_its_chat(page, model):
    held = []
    page.route("**/messages", lambda route: held.append(route), times=1)
    with page.expect_request("**/messages"):
        send(page, "First")
    composer = page.get_by_label("Message")
    composer.fill("And also")
    held[0].continue_()
    model.next_call().end("One")
    shows(page, "First", "One")
    expect(composer).to_have_value("And also")

    page.get_by_role("link", name="New chat").click()
    expect(composer).to_have_value("")
    composer.fill("Something else")
    page.go_back()
    expect(composer).to_have_value("And also")
    page.go_forward()
    expect(composer).to_have_value("Something else")


def test_a_failed_edit_stays_with_its_chat(page, model, errors):
    other = begin_chat(page, model, "Other", "Fine")
    own = begin_chat(page, model, "Own", "Good")
    held = []
    page.route("**/messages", lambda route: held.append(route), times=1)
    click(page, "Edit")
    with page.expect_request("**/messages"):
        send(page, "Edited")
    page.goto(other)
    shows(page, "Other", "Fine")
    held[0].abort()
    expect(page.locator("#problem")).to_contain_text("cannot be reached")
    expect(page.get_by_label("Message")).to_have_value("")
    expect(page.locator("#editing")).to_be_hidden()

    page.goto(own)
    expect(page.get_by_label("Message")).to_have_value("Edited")
    click(page, "Send")
    model.next_call().end("Better")
    shows(page, "Edited", "Better")
    assert errors.pop() == "Failed to fetch"


def test_a_retry_after_a_lost_response_is_stored_once(page, model, errors):
    send_twice(page, "First")
    model.next_call().end("One")
    shows(page, "First", "One")
    expect(page.locator("#chats a")).to_have_count(1)
    send_twice(page, "Second")
    model.next_call().end("Two")
    shows(page, "First", "One", "Second", "Two")

    for text in ("Edited", "Edited again"):
        click(page, "Edit")
        send_twice(page, text)
        model.next_call().end("Three")
        shows(page, "First", "One", text, "Three")
    click(page, "Correct")
    send_twice(page, "Four", "correction")
    shows(page, "First", "One", "Edited again", "Four")
    expect(page.locator("footer span")).to_have_text(["3/3", "2/2"])
    assert model.calls.empty()
    assert [errors.pop() for _ in range(5)] == ["Failed to fetch"] * 5


def test_another_first_message_after_a_lost_response_begins_another_chat(page, model, errors):
    page.route("**/messages", lambda route: (route.fetch(), route.abort()), times=1)
    send(page, "First")
    expect(page.locator("#problem")).to_contain_text("cannot be reached")
    model.next_call().end("One")
    send(page, "Other")
    model.next_call().end("Two")
    shows(page, "Other", "Two")
    expect(page.locator("#chats a")).to_have_count(2)
    assert errors.pop() == "Failed to fetch"


def test_sharing_again_keeps_the_link(page, model):
    begin_chat(page, model, "Hello", "Hi")
    click(page, "Share")
    link = page.get_by_role("link", name="this link").evaluate("link => link.href")
    send(page, "More")
    model.next_call().end("Sure")
    shows(page, "Hello", "Hi", "More", "Sure")
    with page.expect_response("**/share"):
        click(page, "Share")
    page.goto(link)
    expect(page.locator(".text")).to_have_text(["Hello", "Hi", "More", "Sure"])


def test_an_open_tab_survives_a_restart_of_the_backend(browser, model, tmp_path):
    port = free_port()
    with browser.new_page() as page:
        with run_backend(model, tmp_path, "--model=scripted", port=port) as url:
            page.goto(url)
            begin_chat(page, model, "Hello", "Hi")
            page.get_by_label("Message").fill("Still there?")
        expect(page.locator("#offline")).to_be_visible()
        with run_backend(model, tmp_path, "--model=scripted", port=port):
            expect(page.locator("#offline")).to_be_hidden()
            click(page, "Send")
            model.next_call().end("Yes")
            shows(page, "Hello", "Hi", "Still there?", "Yes")


def test_the_example_works_with_a_separate_server(browser, model, tmp_path):
    port, server_port, secret = free_port(), free_port(), "s" * 32
    (tmp_path / "keys.toml").write_text(f'[web]\nsecret = "{secret}"\nrights = ["write"]\n')
    settings = {
        "PATH": os.environ["PATH"],
        "FASTPACA_LISTEN": f"127.0.0.1:{server_port}",
        "FASTPACA_DATA_DIR": tmp_path / "data",
        "FASTPACA_API_KEY": "a" * 32,
        "FASTPACA_KEYS_FILE": tmp_path / "keys.toml",
        "FASTPACA_CORS_ORIGINS": f"http://127.0.0.1:{port}",
        "FASTPACA_INDEXED_METADATA": "user,share",
        "FASTPACA_SEGMENT_BYTES": "16MiB",
        "FASTPACA_PIN_WORKERS": "false",
    }
    options = ["--model=scripted", "--key-name=web"]
    with (
        listening(server_port, ["fastpaca", "serve"], settings) as server,
        run_backend(
            model, tmp_path / "unused", *options, port=port, FASTPACA_URL=server, FASTPACA_API_KEY=secret
        ) as url,
        browser.new_page() as page,
    ):
        page.goto(url)
        send(page, "Tell a story")
        model.next_call().say("Once")
        shows(page, "Tell a story", "Once", replying=True)
        click(page, "Stop")
        shows(page, "Tell a story", "Once")
        click(page, "Share")
        page.goto(page.get_by_role("link", name="this link").evaluate("link => link.href"))
        expect(page.locator(".text")).to_have_text(["Tell a story", "Once"])
    assert not (tmp_path / "unused").exists()
