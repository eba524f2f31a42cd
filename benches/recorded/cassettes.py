"""Reads the successful model calls that VCR cassettes in a git directory have recorded."""

import base64
import gzip
import json
import re
import subprocess
from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.parse import unquote

import yaml  # type: ignore[import-untyped, unused-ignore]

Json = dict[str, Any]
ENDPOINTS = {
    "openai-chat": r"/chat/completions$",
    "openai-responses": r"/responses$",
    "anthropic": r"/v1/messages$|(claude|anthropic).*(/invoke|[rR]awPredict)",
    "gemini": r"[gG]enerateContent$",
    "bedrock": r"/converse(-stream)?$",
}


class Call(NamedTuple):
    cassette: str
    format: str
    model: str
    request: Json
    response: list[Json]
    """The body, or the events of a stream."""


def calls(git_dir: str) -> Iterator[Call]:
    loader = yaml.CSafeLoader
    loader.add_constructor("!binary", loader.construct_yaml_binary)
    loader.add_constructor("tag:yaml.org,2002:timestamp", loader.construct_scalar)
    loader.add_constructor(None, lambda *_: None)
    for name, text in files(git_dir):
        if not re.search(rb"/completions|/responses|/messages|Content\b|/converse|anthropic_version", text):
            continue
        cassette = yaml.load(text, loader)
        for exchange in cassette.get("interactions") or cassette.get("http_interactions") or []:
            sent = exchange.get("request", {})
            received = exchange.get("response", {})
            path = unquote(sent.get("uri", "")).partition("?")[0]
            format = next((format for format, pattern in ENDPOINTS.items() if re.search(pattern, path)), None)
            status = received.get("status") or received.get("status_code")
            if format and (status["code"] if isinstance(status, dict) else status) == 200:
                for request in objects(sent):
                    model = request.get("model") or re.sub(r".*/models?/|(:[a-z]\w+|/[a-z-]+)$", "", path)
                    yield Call(name, format, model, request, objects(received))


def files(git_dir: str) -> Iterator[tuple[str, bytes]]:
    git = ["git", "-C", git_dir]
    for line in subprocess.check_output([*git, "ls-tree", "-r", "HEAD"], text=True).splitlines():
        if found := re.search(r" (\w+)\t(.*(cassettes|_vcr)/.*\.ya?ml)$", line):
            # A partial clone may lack the largest files.
            shown = subprocess.run([*git, "cat-file", "blob", found[1]], capture_output=True)
            yield found[2], shown.stdout


def objects(message: Json) -> list[Json]:
    """The JSON objects in a body, whether it is JSON, server-sent events or Amazon's event stream."""
    body: Any = message.get("parsed_body") or message.get("body") or message.get("content") or b""
    if "parsed_body" in message:
        return body if isinstance(body, list) else [body]
    if isinstance(body, dict):
        body = base64.b64decode(body["base64_string"]) if "base64_string" in body else body.get("string") or b""
    if isinstance(body, bytes):
        body = (gzip.decompress(body) if body.startswith(b"\x1f\x8b") else body).decode(errors="replace")
    found = []
    end = 0
    for start in re.finditer(r'\{\s*"', body):
        if start.start() >= end:
            try:
                value, end = json.JSONDecoder().raw_decode(body, start.start())
            except ValueError:
                continue
            found.append(json.loads(base64.b64decode(value["bytes"])) if "bytes" in value else value)
    return found
