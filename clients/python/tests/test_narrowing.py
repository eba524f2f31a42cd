"""No method ignores a name that narrows or guards its request."""

import inspect
from contextlib import closing

import pytest
from fastpaca import Conversation, Refused
from support import assistant, user

NAMES = [
    "owned_by",
    "since",
    "if_version",
    "if_transcript",
    "if_replying",
    "read_version",
    "at_version",
    "from_seq",
    "to_seq",
]
# No name accepts this value. So a call with it succeeds only if the name is ignored.
INVALID = "nonsense"


def model(*_):
    pytest.fail("the model was called")


# The arguments of the methods that need any.
CLIENT = {
    "append": ("chat", user("Hi")),
    "create": ("new",),
    "search": ("Hi",),
    "sync": ("chat", [user("Hi")]),
    "rewind": ("chat", 1),
    **dict.fromkeys(["conversation", "put", "events", "window", "follow"], ("chat",)),
}
HANDLE = {
    "append": (user("Hi"),),
    "sync": ([user("Hi")],),
    "note": ("seen", {}),
    "search": ("Hi",),
    "edit": (1, user("Edited")),
    "continue_shared": ("source",),
    "token": ("ana",),
    **dict.fromkeys(["complete", "reply"], (model,)),
    **dict.fromkeys(["rewind", "switch", "remove"], (1,)),
    "revise_metadata": (lambda _: {"title": "Rome"},),
}
# Options without which a call fails for another reason.
REQUIRED = {"sync": {"format": "openai-chat"}, "continue_shared": {"at_version": 1}}


def rejects(name, method, arguments, options):
    try:
        result = method(*arguments, **options | {name: INVALID})
        if isinstance(result, Conversation):
            result.get()
        elif inspect.isgenerator(result):
            with closing(result):
                next(result, None)
    except (Refused, TypeError, ValueError) as error:
        return name in str(error)
    return False


def test_no_method_ignores_a_narrowing_name(fastpaca):
    chat = fastpaca.conversation("chat", "openai-chat", summarise=model)
    chat.append(user("Hi"), assistant("Hello"))
    before = chat.get()
    ignored = []
    for target, arguments in ((fastpaca, CLIENT), (chat, HANDLE)):
        # `embedded` passes its options to the server as settings, and that rejects unknown ones.
        public = [each for each in dir(target) if not each.startswith("_") and each != "embedded"]
        methods = {each: method for each in public if callable(method := getattr(target, each))}
        assert methods.keys() > arguments.keys()
        for each, method in methods.items():
            for name in NAMES:
                # The server checks a token's claims only when the token is used.
                is_claim = (each, name) == ("token", "at_version")
                if not is_claim and not rejects(name, method, arguments.get(each, ()), REQUIRED.get(each, {})):
                    ignored.append((type(target).__name__, each, name))
    assert ignored == []
    assert chat.get() == before


def test_update_takes_no_condition_for_metadata(fastpaca):
    chat = fastpaca.conversation("chat")
    chat.append(user("Hi"))
    with pytest.raises(TypeError, match="if_version"):
        chat.update(metadata={"title": "Rome"}, if_version=1)
