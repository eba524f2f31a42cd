"""What a user does on the page, in Chromium. After each step, a reload must show the same."""

import base64
import contextlib
import os
import re
import shutil
import subprocess
import threading
from pathlib import Path

import pytest
from fastpaca import Fastpaca
from playwright.sync_api import Error, expect, sync_playwright
from relay import Relay

expect.set_options(timeout=30_000)
# A new window compiles 7 MB of scripts, which takes a busy machine longer than anything else here.
LOAD_MS = 180_000
PHONE = {"width": 360, "height": 740}
# Too large for the session storage.
PHOTO = {
    "name": "the-view-from-our-hotel-room-in-the-morning.jpg",
    "mimeType": "image/jpeg",
    "buffer": os.urandom(140_000),
}


@pytest.fixture(scope="module")
def server():
    with Fastpaca.embedded(indexed_metadata="user") as server:
        yield server


@pytest.fixture(scope="module")
def relay(server):
    with Relay(server.url) as relay:
        yield relay
        relay.shutdown()


@pytest.fixture(scope="module")
def url(server, relay):
    env = {name: value for name, value in os.environ.items() if not name.startswith("ANTHROPIC_")}
    env |= {"FASTPACA_URL": relay.url, "FASTPACA_API_KEY": server.key, "NO_COLOR": "1"}
    command = ["next", "start", "--hostname", "127.0.0.1", "--port", "0"]
    with subprocess.Popen(command, cwd=Path(__file__).parents[1], env=env, stdout=subprocess.PIPE, text=True) as app:
        try:
            yield next(found[0] for line in app.stdout if (found := re.search(r"http://127.0.0.1:\d+", line)))
        finally:
            app.kill()


@pytest.fixture(scope="module")
def browser():
    # The whole browser builds a window for each context, which costs more than the page.
    program = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=["--no-proxy-server"])


@pytest.fixture
def context(browser, url):
    """The browser of a new user. An exception in one of its pages fails the test."""
    errors = []
    with browser.new_context(base_url=url, viewport={"width": 1200, "height": 780}) as context:
        context.set_default_timeout(LOAD_MS)
        context.on("weberror", lambda error: errors.append(error.error))
        yield context
    assert errors == []


@pytest.fixture
def page(context):
    return open_window(context, "/")


def open_window(context, url):
    page = context.new_page()
    load(page, lambda: page.goto(url))
    return page


def load(page, action):
    """The page reacts to input once it has looked for changes to its chat."""
    known = page.url.rpartition("/")[2]
    is_other = action != page.reload
    with page.expect_response(lambda it: "version=" in it.url and not (is_other and f"/{known}?" in it.url)):
        action()


def button(page, name):
    return page.get_by_role("button", name=name, exact=True)


def send(page, text):
    page.get_by_label("Message", exact=True).fill(text)
    button(page, "Send").click()


def shows(page, *texts, versions=()):
    """Waits until the page is idle, and has messages that contain these texts."""
    expect(page.locator(".message")).to_have_text([re.compile(text) for text in texts])
    expect(button(page, "Send")).to_be_visible()
    expect(page.locator(".versions")).to_have_text(list(versions))


def keeps(page, *texts, versions=()):
    shows(page, *texts, versions=versions)
    load(page, page.reload)
    shows(page, *texts, versions=versions)


def edit(page, text):
    button(page, "Edit").first.click()
    page.get_by_label("Edited message").fill(text)
    button(page, "Save").click()


def attach(page, files, name="Attach"):
    with page.expect_file_chooser() as choosing:
        button(page, name).click()
    choosing.value.set_files(files)


def erase(page):
    page.once("dialog", lambda dialog: dialog.accept())
    page.locator(".chat").hover()
    button(page, "Erase").click()


def test_the_list_has_a_users_chats_and_erases_them(page, browser, server):
    for city in ("Rome", "Oslo"):
        load(page, button(page, "New chat").click)
        send(page, f"A day in {city}")
        shows(page, city, "Evening")
    expect(page.locator(".chat")).to_have_text(["A day in Oslo", "A day in Rome"])
    load(page, page.go_back)
    shows(page, "Rome", "Evening")
    load(page, button(page, "A day in Oslo").click)
    shows(page, "Oslo", "Oslo")

    with browser.new_context() as stranger:
        other = stranger.new_page()
        route = page.url.replace("/chat/", "/api/chat/")
        assert stranger.request.get(route).status == 401
        assert other.goto(page.url).status == 404
        assert stranger.request.get(route).status == 404

    page.once("dialog", lambda dialog: dialog.dismiss())
    page.locator(".chat").last.hover()
    button(page, "Erase").last.click()
    page.once("dialog", lambda dialog: dialog.accept())
    load(page, button(page, "Erase").first.click)
    expect(page.locator(".chat")).to_have_text(["A day in Rome"])
    shows(page)
    assert "A day in Oslo" not in [chat["metadata"]["title"] for chat in server.conversations()]


def test_two_tabs_list_each_others_chats_titles_and_running_replies(page, server):
    second = open_window(page.context, "/")
    server.put("of-a-stranger", metadata={"user": "stranger", "title": "A secret"})
    send(second, "A day in Bern")
    shows(second, "Bern", "Evening")
    expect(page.locator(".chat")).to_have_text(["A day in Bern"])

    send(page, "Count")
    running = second.locator(".chat", has=second.get_by_label("Replying"))
    expect(running).to_have_text(["Count"])
    button(page, "Stop").click()
    expect(running).to_have_count(0)

    server.conversation(second.url.rpartition("/")[2]).update(metadata={"title": "Bears"}, touch=False)
    for tab in (page, second):
        expect(tab.locator(".chat")).to_have_text(["Count", "Bears"])


def test_a_chat_is_renamed_in_its_place_and_found_by_its_title_or_its_messages(page, server):
    user = {"user": page.context.cookies()[0]["value"]}
    for id, owner, title, text in [
        ("rome", user, "Rome", "We have two days, so where is the **Panthéon**?"),
        ("oslo", user, "Oslo", "Where is the harbour?"),
        ("paris", {"user": "stranger"}, "Paris", "Where is the Pantheon?"),
    ]:
        server.conversation(id, owned_by=owner).append({"role": "user", "content": text}, metadata={"title": title})
    chats, search = page.locator(".chat"), page.get_by_label("Search chats")
    expect(chats).to_have_text(["Oslo", "Rome"])

    def rename(title, key):
        chats.last.hover()
        button(page, "Rename").last.click()
        page.get_by_label("Title", exact=True).fill(title)
        page.keyboard.press(key)

    rename("Never mind", "Escape")
    expect(chats).to_have_text(["Oslo", "Rome"])
    rename(" Italy ", "Enter")
    expect(chats).to_have_text(["Oslo", "Italy"])

    search.fill("pantheon")
    expect(chats).to_have_text(["Italy…ys, so where is the Panthéon?"])
    expect(chats.locator("mark")).to_have_text("Panthéon")
    rename("Temples", "Enter")
    expect(chats).to_have_text([re.compile("^Temples")])
    search.fill("oslo")
    expect(chats).to_have_text(["Oslo"])
    search.fill("paris")
    expect(page.get_by_role("status")).to_have_text("No chat matches.")
    search.fill("")
    expect(chats).to_have_text(["Oslo", "Temples"])

    page.route(lambda url: "/chat/" in url and "/api/" not in url, lambda route: route.abort())
    rename("Lost", "Enter")
    expect(page.locator(".rename")).to_contain_text("Not saved")
    expect(page.get_by_label("Title", exact=True)).to_have_value("Lost")


# The tick of the last "Copy" button shows for three seconds, which a test on a busy machine can miss.
RECORD_TICK = """() => new MutationObserver(() => {
    window.hasShownTick ||= [...document.querySelectorAll("[aria-label=Copy]")].at(-1)?.dataset.copied === "true";
}).observe(document.body, { subtree: true, attributeFilter: ["data-copied"] })"""


def test_on_a_phone_the_list_folds_away_and_a_reply_is_copied(page):
    page.set_viewport_size(PHONE)
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    send(page, "The weather in Bern")
    shows(page, "Bern", "good day")
    page.evaluate(RECORD_TICK)
    button(page, "Copy").last.click()
    page.wait_for_function("() => window.hasShownTick")
    assert page.evaluate("navigator.clipboard.readText()") == "Tomorrow is a good day to be outside."

    for name, texts in [("New chat", []), ("The weather in Bern", ["Bern", "good day"])]:
        expect(button(page, name)).to_be_hidden()
        button(page, "Chats").click()
        expect(button(page, "Send")).to_be_hidden()
        load(page, button(page, name).click)
        shows(page, *texts)
        assert page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]


def test_three_windows_on_one_reply_leave_a_connection_free_and_outlive_each_other(context, server, url):
    def thinking():
        yield {"type": "start", "messageId": "reply"}
        yield {"type": "text-start", "id": "0"}
        yield {"type": "text-delta", "id": "0", "delta": "Thinking"}
        is_over.wait()

    def shows_the_reply(window):
        expect(window.locator(".assistant .text")).to_have_text("Thinking")
        expect(window.get_by_label("Replying")).to_have_count(1)

    requests, is_over = set(), threading.Event()
    context.on("request", lambda request: requests.add(request))
    for end in ("requestfinished", "requestfailed"):
        context.on(end, lambda request: requests.discard(request))
    context.add_cookies([{"name": "user", "value": "three", "url": url}])
    chat = server.conversation("bern", "ai-sdk", owned_by={"user": "three"})
    chat.append({"id": "first", "role": "user", "parts": [{"type": "text", "text": "A day in Bern"}]})
    windows = [open_window(context, "/chat/bern")]
    reply = chat.reply(thinking)
    try:
        shows_the_reply(windows[0])
        for _ in range(2):
            windows.append(open_window(context, "/chat/bern"))
            shows_the_reply(windows[-1])
        # Streams and long polls are counted, because the time that a request waits for a connection depends on load.
        held = [it.url for it in requests if re.search(r"[?&](last|wait)=|/api/chats$", it.url)]
        assert held.count(f"{url}/api/chats") == 1 and 4 <= len(held) < 6, held
        assert windows[0].evaluate(f"fetch('/', {{ signal: AbortSignal.timeout({LOAD_MS}) }}).then((it) => it.ok)")
        for window in windows:
            shows_the_reply(window)
    finally:
        is_over.set()
    reply.wait()

    # The first window holds the stream of the list.
    windows[0].close()
    chat.update(metadata={"title": "Bears"})
    for window in windows[1:]:
        expect(window.locator(".chat")).to_have_text(["Bears"])


def test_edits_and_regenerates_are_branches_and_any_of_them_continues(page):
    send(page, "A day in Kyoto")
    shows(page, "Kyoto", "Kyoto")
    button(page, "Regenerate").click()
    shows(page, "Kyoto", "Kyoto", versions=["2 / 2"])
    edit(page, "A day in Lima")
    keeps(page, "Lima", "Lima", versions=["2 / 2"])

    button(page, "Previous version").click()
    shows(page, "Kyoto", "Kyoto", versions=["1 / 2", "1 / 2"])
    send(page, "And the weather?")
    # The scripted model takes the city from what it is sent.
    keeps(page, "Kyoto", "Kyoto", "weather", "city: Kyoto.*Sunny.*good day", versions=["1 / 2", "1 / 2"])


def test_a_second_tab_follows_and_a_stale_one_rewinds_nothing(page):
    send(page, "A day in Rome")
    shows(page, "Rome", "Evening")
    second = open_window(page.context, page.url)
    send(page, "Book a hotel")
    shows(second, "Rome", "Evening", "Book", "Approve")

    second.route(re.compile(r"/api/chat/[^/]+\?"), lambda route: route.abort())
    button(page, "Approve").click()
    shows(page, "Rome", "Evening", "Book", "is booked")
    send(page, "And the weather?")
    shows(page, "Rome", "Evening", "Book", "is booked", "weather", "good day")
    send(second, "Never mind")
    expect(second.locator(".error")).to_contain_text("changed in another tab")
    second.unroute_all()
    shows(second, "Rome", "Evening", "Book", "is booked", "weather", "good day")
    expect(second.locator(".unsent")).to_contain_text("Never mind")
    button(second, "Send again").click()
    shows(page, "Rome", "Evening", "Book", "is booked", "weather", "good day", "Never mind", "Evening")


def test_an_approval_waits_through_a_reload(page):
    send(page, "Book a hotel in Rome")
    keeps(page, "Book", "book_hotel.*Approve")
    button(page, "Approve").click()
    keeps(page, "Book", "Booking.*is booked")
    for text, action, outcome in [
        ("Book another", lambda: button(page, "Deny").click(), ["Denied.*nothing"]),
        ("Book a third", lambda: send(page, "Never mind"), ["Not done", "Never mind", "Morning"]),
    ]:
        before = [re.escape(text[:8]) for text in page.locator(".message").all_text_contents()]
        send(page, text)
        shows(page, *before, text, "Approve")
        action()
        keeps(page, *before, text, *outcome)


def test_a_reply_goes_on_through_a_reload_until_it_is_stopped(page, server):
    send(page, "Count")
    reply = page.locator(".assistant .text")
    expect(reply).to_contain_text("1, 2, 3")
    load(page, page.reload)
    later = reply.inner_text().count(",") + 20
    expect(reply).to_contain_text(", ".join(map(str, range(1, later))))
    button(page, "Stop").click()
    shows(page, "Count", "1, 2, 3")
    send(page, "The weather in Bern")
    keeps(page, "Count", "1, 2, 3", "Bern", "good day")
    [chat] = [chat for chat in server.conversations() if chat["id"].endswith(page.url.rpartition("/")[2])]
    assert list(server.events(chat["id"]))[1]["metadata"]["interrupted"] == "stopped"

    button(page, "Regenerate").first.click()
    expect(page.locator(".message")).to_have_text([re.compile("Count"), re.compile("1, 2, 3")])
    load(page, page.reload)
    expect(reply).to_contain_text("1, 2, 3")
    button(page, "Stop").click()
    keeps(page, "Count", "1, 2, 3", versions=["2 / 2"])


def test_requests_that_fail_leave_no_versions_and_the_keyboard_keeps_its_focus(page):
    def press(name):
        button(page, name).last.press("Enter")
        expect(page.get_by_label("Message", exact=True)).to_be_focused()

    def fail_twice(name, *texts, versions):
        page.route("**/api/chat", lambda route: route.fulfill(status=500))
        for attempt in (name, "Try again"):
            with page.expect_response("**/api/chat"):
                press(attempt)
            expect(page.locator(".error")).to_contain_text("went wrong")
            shows(page, *texts[:-1])
        page.unroute_all()
        press("Try again")
        keeps(page, *texts, versions=versions)

    fail_twice("Plan a day in Lisbon", "Lisbon", "Evening", versions=[])
    fail_twice("Regenerate", "Lisbon", "Evening", versions=["2 / 2"])
    press("Previous version")


def test_a_photo_is_uploaded_once_and_each_paragraph_has_its_own_direction(page):
    attach(page, Path(__file__).parents[1] / "screenshot.png")
    send(page, "A day in Cairo\nأريد فندق Hilton قرب النيل")
    keeps(page, "screenshot.png.*Cairo", "Evening")
    left_of = """(text, word) => {
        const node = document.createTreeWalker(text, NodeFilter.SHOW_TEXT).nextNode();
        const range = new Range(), at = node.data.indexOf(word);
        range.setStart(node, at), range.setEnd(node, at + word.length);
        return range.getBoundingClientRect().left;
    }"""
    text = page.locator(".user .text")
    assert text.evaluate(left_of, "أريد") > text.evaluate(left_of, "Hilton") > text.evaluate(left_of, "النيل")
    with page.expect_request(lambda it: it.method == "POST") as posted:
        send(page, "And the weather?")
    assert len(posted.value.post_data) < 1_000


@pytest.mark.parametrize("text", ["Count", "Think"])
def test_a_chat_that_is_erased_during_its_first_reply_empties_and_says_so(page, text):
    second = open_window(page.context, "/")
    send(page, text)
    expect(second.get_by_label("Replying")).to_be_visible()
    erase(second)
    shows(page)
    expect(page.locator(".error")).to_contain_text("This chat was erased")
    send(page, "A day in Rome")
    expect(page.locator(".unsent")).to_contain_text("A day in Rome")
    expect(page.locator(".error")).to_contain_text("This chat was erased")
    load(page, page.get_by_role("link", name="Start a new chat").click)
    send(page, "A day in Oslo")
    shows(page, "Oslo", "Evening")


def test_unsent_messages_stay_on_offer_and_a_photo_that_a_reload_has_lost_is_asked_for(page, relay, server):
    with relay.outage():
        attach(page, PHOTO)
        for text in ("A day in Rome", "Never mind"):
            send(page, text)
            expect(button(page, "Try again")).to_be_visible()
    load(page, page.reload)
    send(page, "A day in Oslo")
    keeps(page, "Oslo", "Evening")
    unsent = page.locator(".unsent")
    expect(unsent).to_contain_text(["A day in Rome", "Never mind"])
    expect(unsent.first).to_contain_text(f"{PHOTO['name']} was lost")

    button(page, "Discard").last.click()
    attach(page, PHOTO, "Attach and send")
    keeps(page, "Oslo", "Evening", "morning.jpg.*Rome", "Evening")
    expect(unsent).to_have_count(0)
    *_, stored, _ = server.conversation(page.url.rpartition("/")[2], "ai-sdk").messages()
    assert stored["parts"][-1]["url"] == f"data:image/jpeg;base64,{base64.b64encode(PHOTO['buffer']).decode()}"


def test_an_outage_leaves_the_page_in_place_and_says_what_has_failed(page, relay):
    send(page, "A day in Rome")
    shows(page, "Rome", "Evening")
    with contextlib.ExitStack() as stack:
        # The outage begins once the message is stored, and before the page learns of that.
        page.route("**/api/chat", lambda route: respond_after(route, lambda: stack.enter_context(relay.outage())))
        send(page, "And the weather?")
        shows(page, "Rome", "Evening", "weather", "good day")
        page.get_by_label("Message", exact=True).fill("A draft")
        erase(page)
        expect(page.locator(".chat")).to_contain_text("Not erased")
        expect(page.get_by_label("Message", exact=True)).to_have_value("A draft")
        page.reload()
        expect(page.get_by_role("main")).to_contain_text("cannot be loaded")
    with page.expect_response(lambda it: "version=" in it.url):
        button(page, "Try again").click()
    shows(page, "Rome", "Evening", "weather", "good day")


def respond_after(route, action):
    response = route.fetch()
    action()
    route.fulfill(response=response)


@pytest.mark.parametrize("key", [None, "Escape"])
def test_a_message_that_is_stopped_before_the_first_word_stays_only_in_the_chat(page, key):
    send(page, "Think")
    expect(page.get_by_label("Replying")).to_be_visible()
    field = page.get_by_label("Message", exact=True)
    field.press(key) if key else button(page, "Stop").click()
    expect(page.get_by_label("Replying")).to_have_count(0)
    expect(button(page, "Send")).to_be_visible()
    expect(page.locator(".user")).to_have_text(["Think"])
    expect(field).to_have_value("")
    send(page, "A day in Rome")
    keeps(page, "Think", "Rome", "Evening")


def test_a_message_whose_model_fails_is_kept_once_and_can_be_tried_again(page):
    send(page, "Fail")
    with page.expect_response("**/api/chat") as retried:
        button(page, "Try again").click()
    assert retried.value.ok
    expect(page.locator(".error")).to_contain_text("went wrong")
    shows(page, "Fail")
    send(page, "A day in Rome")
    keeps(page, "Fail", "Rome", "Evening")


def test_on_a_phone_files_leave_room_to_write_and_can_be_removed(page):
    page.set_viewport_size(PHONE)
    attach(page, [PHOTO, {**PHOTO, "name": "map.jpg"}])
    expect(page.locator(".attached")).to_have_count(2)
    assert page.get_by_label("Message", exact=True).bounding_box()["width"] > PHONE["width"] / 2
    button(page, "Remove map.jpg").click()
    send(page, "A day in Rome")
    shows(page, "^[^.]*morning.jpgA day in Rome", "Evening")
    assert page.locator(".thread").evaluate("(it) => it.scrollWidth") == PHONE["width"]

    button(page, "Edit").click()
    button(page, f"Remove {PHOTO['name']}").click()
    button(page, "Save").click()
    keeps(page, "^A day in Rome", "Evening", versions=["2 / 2"])


def test_a_title_ends_with_a_whole_character(page):
    start = "A day in Rome ".ljust(79, "o")
    send(page, f"{start}👩‍👩‍👧 and more")
    expect(page.locator(".chat")).to_have_text([start])


# The test sees each run of the page's tool, and says when it ends.
GEOLOCATION = """navigator.geolocation.getCurrentPosition = async (found) => {
    while (!(await mayLocate(window.run ??= Math.random()))) await new Promise((wake) => setTimeout(wake, 100));
    window.run = undefined;
    found({ coords: { latitude: 59.9, longitude: 10.7 } });
}"""
STAGES = ["upload", "reply", "tool", "result", "second reply"]
ABSENCES = ["offline", "frozen", "another chat", "reload"]
INTERRUPTIONS = [("upload", "offline"), ("reply", "another chat"), ("tool", "reload"), ("result", "frozen")]
if "EVERY_ABSENCE" in os.environ:
    INTERRUPTIONS = [(stage, absence) for stage in STAGES for absence in ABSENCES]


@pytest.mark.parametrize("stage, absence", INTERRUPTIONS)
def test_a_tab_that_was_away_ends_with_the_transcript_and_runs_its_tool_once(page, stage, absence):
    runs, held = set(), []
    holds = {"tool": stage == "tool", "post": {"upload": 1, "result": 2}.get(stage, 0)}

    def may_locate(source, run):
        runs.add((source["page"], run))
        return not holds["tool"]

    def post(route):
        holds["post"] -= 1
        held.append(route) if holds["post"] == 0 else route.continue_()

    def release():
        holds["tool"] = False
        for route in held:
            with contextlib.suppress(Error):  # A reload has ended the request.
                route.abort() if absence == "offline" else route.continue_()

    page.context.expose_binding("mayLocate", may_locate)
    page.context.add_init_script(GEOLOCATION)
    send(page, "A day in Oslo")
    keeps(page, "Oslo", "Evening")
    second = open_window(page.context, page.url)
    page.route("**/api/chat", post)
    send(page, "What is nearby?")
    if stage.endswith("reply"):
        words = "That depends" if stage == "reply" else "Walk in"
        page.wait_for_function("(words) => document.body.innerText.includes(words)", arg=words)
    while not (stage.endswith("reply") or held or (stage == "tool" and runs)):
        page.wait_for_timeout(50)

    with away(page, absence):
        release()
        # The other tab shows how far the turn gets without this one.
        if stage != "upload" or absence in ("frozen", "another chat"):
            expect(second.locator(".message").last).to_contain_text("café" if stage == "second reply" else "locate")
    if stage == "upload" and absence in ("offline", "reload"):
        button(page, "Try again" if absence == "offline" else "Send again").click()
    if (stage, absence) == ("tool", "reload"):
        expect(page.locator(".error")).to_contain_text("interrupted a tool")
        assert len(runs) == 1
        runs.clear()
        button(page, "Try again").click()

    for tab in (page, second):
        shows(tab, "Oslo", "Evening", "nearby", "ask it now.*59.9, 10.7.*second café")
        expect(tab.locator(".error")).to_have_count(0)
    assert [tab for tab, _ in runs] == [page]


@contextlib.contextmanager
def away(page, absence):
    session = page.context.new_cdp_session(page)
    network = {"latency": 0, "downloadThroughput": -1, "uploadThroughput": -1}
    if absence == "offline":
        session.send("Network.enable")
        session.send("Network.emulateNetworkConditions", {"offline": True, **network})
        yield
        session.send("Network.emulateNetworkConditions", {"offline": False, **network})
    elif absence == "frozen":
        session.send("Page.setWebLifecycleState", {"state": "frozen"})
        yield
        session.send("Page.setWebLifecycleState", {"state": "active"})
    elif absence == "another chat":
        load(page, button(page, "New chat").click)
        yield
        button(page, "A day in Oslo").click()
    else:
        url = page.url
        page.goto("about:blank")
        yield
        page.goto(url)


@pytest.mark.skipif("SCREENSHOT" not in os.environ, reason="takes the README's picture")
def test_screenshot(page):
    for text in ("A weekend in Copenhagen", "What to see in Kyoto", "Plan a day in Lisbon"):
        load(page, button(page, "New chat").click)
        send(page, text)
        shows(page, text, "Evening")
    button(page, "Regenerate").click()
    shows(page, "Lisbon", "Evening", versions=["2 / 2"])
    send(page, "How is the weather there?")
    shows(page, "Lisbon", "Evening", "weather", "outside", versions=["2 / 2"])
    send(page, "Book a hotel for two nights")
    shows(page, "Lisbon", "Evening", "weather", "outside", "Book", "Approve", versions=["2 / 2"])
    page.screenshot(path=os.environ["SCREENSHOT"])
