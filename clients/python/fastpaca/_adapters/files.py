"""Converts the files in a message of any format to the AI SDK's `file` part, which is what the adapters store."""

from __future__ import annotations

import base64
import mimetypes
import re

from .._data.formats import field
from .._types import Json

# Matches the types of the parts that contain a file. The group captures `image`, `audio` or `video`, if present.
TYPES = re.compile(r"(?:input_)?(?:(image|audio|video)|file|document|media|inline)(?:[-_]url|[-_]data|Data)?")
# The fields in which the formats store a file's base64 or URL.
CONTENT = ("data", "url", "bytes", "base64", "image", "image_url", "file_data", "file_url", "fileUri", "file_uri")
MEDIA_TYPES = ("mediaType", "media_type", "mimeType", "mime_type")
URL_SAFE = str.maketrans("-_", "+/")


def file(data: str, media_type: str) -> Json:
    """Returns a file part. `data` is base64 or a URL."""
    return {"type": "file", "data": data, "mediaType": media_type}


def is_url(file: Json) -> bool:
    """Whether a file part contains a URL. Base64 never contains a colon."""
    return ":" in file["data"]


def files_of(parts: list[Json]) -> list[Json]:
    """Returns the files among these parts as `file` parts. Skips files that are only IDs in a provider's store."""
    return list(filter(None, map(file_of, parts)))


def file_of(part: Json) -> Json | None:
    if not (match := TYPES.fullmatch(part["type"])):
        return None
    fields = part
    for name in (part["type"], "source"):
        fields = fields | fields[name] if isinstance(fields.get(name), dict) else fields
    if fields["type"] == "text" or "text" in fields:
        words = field(fields, "data", "text")
        return file(base64.b64encode(words.encode()).decode(), "text/plain") if isinstance(words, str) else None
    if (data := next((fields[name] for name in CONTENT if isinstance(fields.get(name), str)), None)) is None:
        return None
    media_type = field(fields, *MEDIA_TYPES)
    if data.startswith("data:"):
        head, _, data = data.partition(",")
        media_type = head.removeprefix("data:").partition(";")[0] or media_type
    # Convert URL-safe base64, which Google's SDK writes, to standard base64.
    data = data if ":" in data else data.translate(URL_SAFE)
    return file(data, media_type or guessed_type(match[1], fields))


def guessed_type(kind: str | None, fields: Json) -> str:
    if kind and "format" in fields:
        return f"{kind}/{'mpeg' if fields['format'] == 'mp3' else fields['format']}"
    name = f"file.{fields['format']}" if "format" in fields else str(fields.get("filename"))
    return f"{kind}/*" if kind else mimetypes.guess_type(name)[0] or "application/pdf"
