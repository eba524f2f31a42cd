"""Downloads the files behind the links that a read with `media="link"` returns in place of file contents."""

from __future__ import annotations

import base64
import re
from typing import Any
from urllib.parse import parse_qsl, unquote

from .errors import Refused
from .transport import Http

# Matches a link to a file. The server's address is optional, because a web page may have added it before the path.
LINK = re.compile(r"(https?://[^?\s]*)?(?P<path>/v1/conversations/[^/?]+/events/\d+/files/\w+)(\?(?P<query>\S*))?")
# Maps each field in which providers and frameworks accept a file to the prefix that precedes the file's base64 data.
PREFIXES = {"base64": "", "data": ""} | dict.fromkeys(("url", "image_url", "file_data"), "data:{};base64,")
# `FILE_FIELD` matches the fields in which the server replaces a link with its file. `RETURNED` matches every value that
# the server would treat as a link in those fields.
FILE_FIELD = re.compile(r".*url|data|bytes|file_data|image|base64|result")
RETURNED = re.compile(r"[^?]*/v1/conversations/(?P<id>[^/?]*)/events/[^/?]*/files/[^/?]*(\?|$)")
FOREIGN = "a link to a file of another conversation needs its signature: send the file itself"


async def download(http: Http, link: str, *, by_signature: bool = False) -> tuple[bytes, str]:
    """Returns a file and its media type. The link's host is ignored, so no other server receives the API key."""
    if not (found := LINK.fullmatch(link)):
        raise ValueError(f"{link!r:.80} is not a link to a file in Fastpaca")
    # Authenticate with the API key instead of the link's signature, which may have expired. Send the signature only if
    # the client has no key, or `by_signature` requires it.
    query = {} if "authorization" in http.headers and not by_signature else dict(parse_qsl(found["query"] or ""))
    file = await http.exchange("GET", found["path"], None, query, is_file=True)
    return file.content, file.media_type


def is_foreign(url: str, conversation: str) -> bool:
    found = RETURNED.match(url)
    return found is not None and unquote(found["id"]) != conversation


async def linked_file(http: Http, conversation: str, url: str) -> tuple[bytes, str] | None:
    """Downloads the file behind a link. Returns `None` for any other URL, and if the file's message is gone.

    The URL may come from a user. So a file of another conversation needs the link's signature, and is never read with
    only the application's key.
    """
    found = LINK.fullmatch(url)
    by_signature = is_foreign(url, conversation)
    # Reject a link to another conversation unless the link is signed and the client has a key. A server without keys
    # would not check the signature.
    if by_signature and not (
        found and "link" in dict(parse_qsl(found["query"] or "")) and "authorization" in http.headers
    ):
        raise ValueError(FOREIGN)
    try:
        return await download(http, url, by_signature=by_signature) if found else None
    except Refused as rejection:
        if rejection.status not in (404, 410):
            raise
        return None


async def inline_files(http: Http, conversation: str, value: Any) -> None:
    """Replaces the file links in a JSON value with the files' contents, in place.

    A model can then read the files, and an adapter can compare the messages with the log.
    """
    for name, item in value.items() if isinstance(value, dict) else enumerate(value):
        if isinstance(item, dict | list):
            await inline_files(http, conversation, item)
        elif isinstance(item, str) and name in PREFIXES and (file := await linked_file(http, conversation, item)):
            value[name] = PREFIXES[name].format(file[1]) + base64.b64encode(file[0]).decode()
        elif isinstance(item, str) and FILE_FIELD.fullmatch(str(name)) and is_foreign(item, conversation):
            raise ValueError(FOREIGN)
