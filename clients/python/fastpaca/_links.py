"""The links that stand for the files of messages, as a read with `media="link"` returns them."""

from __future__ import annotations

import base64
import re
from typing import Any
from urllib.parse import parse_qsl

from ._http import Http, Refused

# A page may have put the server's address before the path.
LINK = re.compile(r"(https?://[^?\s]*)?(?P<path>/v1/conversations/[^/?]+/events/\d+/files/\w+)(\?(?P<query>\S*))?")
# The fields in which providers and frameworks take a file, and what precedes its base64 there.
PREFIXES = {"base64": "", "data": ""} | dict.fromkeys(("url", "image_url", "file_data"), "data:{};base64,")


async def download(http: Http, link: str) -> tuple[bytes, str]:
    """The file and its media type. Only the link's path counts, so the key is never sent to another host."""
    if not (found := LINK.fullmatch(link)):
        raise ValueError(f"{link!r:.80} is not a link to a file in Fastpaca")
    # A key outlasts the link's signature.
    query = {} if "authorization" in http.headers else dict(parse_qsl(found["query"] or ""))
    file: tuple[bytes, str] = (await http.exchange("GET", found["path"], None, query, is_file=True))[0]
    return file


async def linked_file(http: Http, url: str) -> tuple[bytes, str] | None:
    """`None` for any other URL, and for a file that is gone: a history may still have a redacted message."""
    try:
        return await download(http, url) if LINK.fullmatch(url) else None
    except Refused as rejection:
        if rejection.status not in (404, 410):
            raise
        return None


async def inline_files(http: Http, value: Any) -> None:
    """Replaces the links in JSON by their files, which a model can read and an adapter can compare with the log."""
    for name, item in value.items() if isinstance(value, dict) else enumerate(value):
        if isinstance(item, dict | list):
            await inline_files(http, item)
        elif isinstance(item, str) and name in PREFIXES and (file := await linked_file(http, item)):
            value[name] = PREFIXES[name].format(file[1]) + base64.b64encode(file[0]).decode()
