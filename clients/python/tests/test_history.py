"""Versions, message metadata, search, links to files and share tokens."""

import base64
from itertools import islice

import pytest
from fastpaca import Fastpaca, Refused
from support import GIF, PHOTO, assistant, user


def regenerated(fp):
    chat = fp.conversation("users/7/chat", "openai-chat")
    chat.append(user("Rome?"), assistant("Forum."), user("And then?"))
    chat.append(assistant("Pantheon."), rewind_to=1)
    return chat


def test_a_switch_and_a_patch_reach_readers_but_not_guests(fp):
    chat = regenerated(fp)
    version = chat.get()["version"]
    shared = chat.fingerprint()
    assert [event.get("versions") for event in chat.events(branch=2, versions=True)] == [None, [2, 4], None]
    with pytest.raises(Refused, match="conflict"):
        chat.switch(2, if_version=1)
    assert chat.switch(2, if_version=version)["seq"] == 5
    assert chat.patch_event(2, {"rating": 5, "metadata": {}})["metadata"] == {"rating": 5, "metadata": {}}
    assert chat.messages() == [user("Rome?"), assistant("Forum."), user("And then?")]
    frames = (frame["type"] for frame in chat.follow(version) if frame["type"] != "window")
    assert list(islice(frames, 4)) == ["rewind", "event", "event", "metadata"]
    with Fastpaca(fp.url, chat.token("guest", **shared), trust_env=False) as guest:
        assert [event["seq"] for event in guest.events(chat.id)] == [1, 4]


def test_a_list_of_the_old_branch_is_not_continued_after_a_switch(fp):
    chat = regenerated(fp)
    held = chat.messages()
    chat.sync(held)
    chat.switch(2)
    with pytest.raises(Refused, match="moved_on"):
        chat.sync([*held, user("Why?")])
    assert chat.sync([*chat.messages(), user("Why?")])["appended"] == [7]


def test_a_set_filters_by_each_element(fastpaca):
    for id, tags in {"a": ["work", "urgent", 1], "b": ["work"], "c": []}.items():
        fastpaca.put(id, metadata={"tags": tags})

    def listed(**filters):
        return [found["id"] for found in fastpaca.conversations(**filters)]

    assert listed(metadata={"tags": {"urgent", "work", 1}}) == ["a"]
    assert listed(not_metadata={"tags": {"urgent", "spam"}}) == ["b", "c"]
    assert listed(metadata={"tags": ["work"]}) == ["b"]


def test_a_search_goes_on_after_empty_pages(fastpaca):
    chat = fastpaca.conversation("long", metadata={"tags": ["a", "b"]})
    chat.append(user("A parcel"), user("Two parcels"), user("Three parcels"))
    for _ in range(5):
        chat.append([assistant("No")] * 1_000)
    first = chat.search("PARCEL", limit=2)
    rest = chat.search("PARCEL", cursor=first["next_cursor"])
    assert [event["hit"]["seq"] for event in first["events"] + rest["events"]] == [3, 2, 1]
    assert (rest["next_cursor"], rest["trimmed"]) == (None, False)

    fastpaca.conversation("old", metadata={"tags": ["a"], "archived": True}).append(user("My parcel"))
    [found] = fastpaca.search("parcel", metadata={"tags": "a"}, not_metadata={"archived": True})["conversations"]
    assert (found["id"], found["hit"]["snippet"], found["replying"]) == ("long", "Three parcels", False)
    assert [found["id"] for found in fastpaca.conversations(q='"my parcel"')] == ["old"]


def test_a_link_stands_for_its_file(fp):
    chat = fp.conversation("users/7/chat", "openai-chat")
    chat.sync([PHOTO])
    [message] = chat.messages(media="link")
    link = message["content"][0]["image_url"]["url"]
    with Fastpaca(fp.url, "", trust_env=False) as anybody:
        assert anybody.download(fp.file_url(link)) == fp.download(link) == base64.b64decode(GIF)
    with pytest.raises(ValueError, match="not a link"):
        fp.download(f"{fp.url}/v1/cluster")
    assert chat.sync([message, assistant("A dot.")])["appended"] == [2]
    assert chat.request()["messages"] == [PHOTO, assistant("A dot.")]
