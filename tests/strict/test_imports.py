"""An imported chat continues through every adapter and in every format, and the strict provider accepts each request.

The samples are made up, in the products' shapes. They have what a chat that began here would not: calls without results
or of tools that the application lacks, reasoning without a signature, and roles that do not alternate.
"""

import base64
import json
from pathlib import Path

import pytest
from applications import APPLICATIONS, PIXEL, Http, format_of
from chats import Chat
from fastpaca import Fastpaca
from protocols import Json
from record import KEY, command

# Long enough for the prompt cache.
PASTE = "Rent is due on Friday. " * 200
STEERING = "Not on Friday!"


def chatgpt() -> Json:
    def step(role: str, *parts: object, recipient: str = "all", **metadata: object) -> Json:
        content = {"content_type": "multimodal_text", "parts": parts}
        return {"author": {"role": role}, "recipient": recipient, "content": content, "metadata": metadata}

    image = {"content_type": "image_asset_pointer", "asset_pointer": "sediment://file_image"}
    files = [{"id": "file_text", "name": "lease.txt"}, {"id": "file_word", "name": "lease.docx"}]
    thoughts = {"content_type": "thoughts", "thoughts": [{"summary": "Counting", "content": "Add them."}]}
    steps = [
        step("user", image, "Read them.", attachments=files),
        step("assistant") | {"content": thoughts},
        step("assistant", "1 + 1", recipient="python"),
        step("tool", "2"),
        step("assistant", "Two.", content_references=[{"items": [{"url": "https://rent.test"}]}]),
        step("user", "Draw it."),
        step("assistant", '{"prompt": "A house"}', recipient="dalle.text2im"),
        step("tool", image),
        step("user", "Hello?"),
        step("user", "Add them again."),
        step("assistant", "2 + 2", recipient="python"),
    ]
    mapping = {str(at): {"parent": str(at - 1), "message": message} for at, message in enumerate(steps)}
    # A reply that was stopped before it showed anything, and that has another version.
    mapping["blank"] = {"parent": "8", "message": step("assistant", "")}
    mapping["other"] = {"parent": "8", "message": step("assistant", "Yes?")}
    mapping["9"]["parent"] = "blank"
    return {"id": "chatgpt", "current_node": "10", "mapping": mapping}


def claude() -> Json:
    blocks = [
        {"type": "thinking", "thinking": "Look it up."},
        {"type": "tool_use", "name": "Google Drive:search files", "input": {"for": "lease"}},
        {"type": "tool_result", "content": []},
        {"type": "text", "text": "<antThinking>Be brief.</antThinking>On Friday."},
    ]
    messages = [
        {"sender": "human", "text": "", "attachments": [{"file_name": "paste.txt", "extracted_content": PASTE}]},
        {"sender": "assistant", "content": blocks},
        {"sender": "human", "text": "And this?", "files": [{"file_name": "missing.png"}]},
        {"sender": "assistant", "content": blocks[:1]},
    ]
    return {"uuid": "claude", "chat_messages": messages}


def librechat() -> Json:
    call = {"type": "tool_call", "tool_call": {"name": "book", "args": "Friday", "output": "Done"}}
    steered = [{"type": "think", "think": "Book."}, call, {"type": "steer", "steer": STEERING}, call, call]
    messages: list[Json] = [
        {"isCreatedByUser": True, "text": "Book it.", "files": [{"filename": "lease.pdf", "text": PASTE}]},
        {"content": steered},
        {"isCreatedByUser": True, "text": "Thanks."},
        {"error": True, "text": "Overloaded"},
    ]
    linked = [message | {"messageId": str(at), "parentMessageId": str(at - 1)} for at, message in enumerate(messages)]
    return {"conversationId": "librechat", "messages": linked}


def open_webui() -> Json:
    document = {"type": "file", "name": "lease.pdf", "file": {"data": {"content": PASTE}}}
    marked_up = (
        '<details type="reasoning">\n<summary>Thought</summary>\n&gt; Add them.\n</details>\n'
        '<details type="tool_calls" name="sum" arguments="{}" result="1">\n</details>\nOne.'
    )
    output = [
        {"type": "function_call", "call_id": "c", "name": "sum", "arguments": '{"a": '},
        {"type": "message", "content": [{"type": "output_text", "text": "Two."}]},
    ]
    messages = [
        {"role": "user", "content": "Sum?", "files": [document, {"type": "image", "id": "file_image"}]},
        {"role": "assistant", "content": marked_up, "merged": {"content": "Both agree."}},
        {"role": "user", "content": "More?"},
        {"role": "assistant", "output": output, "code_executions": [{"code": "1 + 1", "result": {"output": "2"}}]},
    ]
    return {"id": "open-webui", "chat": {"messages": messages}}


def greeting() -> Json:
    messages = [{"role": "assistant", "content": "How can I help?"}, {"role": "user", "content": PASTE}]
    return {"id": "greeting", "chat": {"messages": messages}}


SAMPLES = {"chatgpt": chatgpt, "claude": claude, "librechat": librechat, "open-webui": open_webui, "greeting": greeting}
# Each adapter, and a model for each format that the server writes.
CLIENTS = [
    ("langchain", "claude-sonnet-5-5"),
    ("pydantic-ai", "claude-sonnet-5-5"),
    ("openai-agents", "gpt-5.6"),
    ("ai-sdk", "gpt-5.6"),
    ("http", "claude-sonnet-5-5"),
    ("http", "gpt-5.6"),
    ("http", "mistral-large-latest"),
    ("http", "gemini-3-pro-preview"),
    ("http", "us.anthropic.claude-opus-5-5-v1:0"),
]


@pytest.fixture(scope="module")
def fp():
    with Fastpaca.embedded(api_key=KEY) as fp:
        yield fp


def write_export(folder: Path, has_image: bool) -> None:
    (folder / "conversations.json").write_text(json.dumps([sample() for sample in SAMPLES.values()]))
    (folder / "file_text.dat").write_text(PASTE)
    (folder / "file_word.dat").write_bytes(b"PK\x03\x04\0")
    if has_image:
        (folder / "file_image.dat").write_bytes(base64.b64decode(PIXEL))


@pytest.mark.parametrize(("client", "model"), CLIENTS)
def test_each_sample_continues_for_five_turns_with_the_cache(fp, tmp_path, request, client, model):
    if client == "ai-sdk":
        request.getfixturevalue("typescript")
    # In these two formats, the provider cannot read images.
    write_export(tmp_path, has_image=format_of(model) not in ("bedrock", "gemini"))
    prefix = f"{CLIENTS.index((client, model))}-"
    command(fp, "import", tmp_path, "--prefix", prefix)
    # One application continues all samples, because Node starts slowly.
    with Chat(fp, prefix, "1", APPLICATIONS.get(client, Http)) as chat:
        chat.change(model=model, context_tokens=200_000)
        for sample in SAMPLES:
            chat.id = prefix + sample
            calls = [call for rounds in [1, 0, 0, 0, 0] for call in chat.ask_plainly(rounds)]
            assert not chat.faults, sample
            assert any(PASTE.strip() in block.content for block in calls[-1].prompt.blocks), sample
            assert all(call.outcome.cache_read for call in calls[1:]), sample
            if sample == "librechat":
                assert [block.role for block in calls[-1].prompt.blocks if STEERING in block.content] == ["user"]
