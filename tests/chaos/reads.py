"""Reads of logs, windows and listings. The model checks the content of each, and this module checks its status.

Each function returns whether the node had a definite response. During faults, a node may be unavailable.
"""

from itertools import product
from urllib.parse import quote

from cluster import Cluster, Node, Response
from model import Chat, Listing, Model
from timeline import Violation, now
from users import USERS, token_of

# `versions` adds `copy_of` to copies.
WHOLE_LOG = "/events?limit=1000&versions=true"
# Each order has its own index, and so has each label.
LISTINGS = [Listing(*each) for each in product(["id", "updated", "created"], [None, *USERS], [None, *USERS])]


def path_of(chat_id: str, rest: str = "") -> str:
    return f"/v1/conversations/{quote(chat_id, safe='')}{rest}"


def path_of_listing(listing: Listing) -> str:
    label = f"&metadata.user={listing.label}" if listing.label else ""
    return f"/v1/conversations?limit=1000&status=all&order={listing.order}{label}"


async def read_log(cluster: Cluster, node: Node, chat: Chat) -> bool:
    return (await _read_log(cluster, node, chat)).status in (200, 404)


async def read_window(cluster: Cluster, node: Node, chat: Chat) -> bool:
    began = now()
    window = await _get_of_chat(cluster, node, path_of(chat.id, "/window"), chat)
    if not window.is_ok:
        return window.status == 404
    chat.saw_window(began, window.body)
    log = await _read_log(cluster, node, chat)
    if log.is_ok:
        chat.compare_window(began, window.body, log.body["events"])
    return log.status in (200, 404)


async def read_listing(cluster: Cluster, node: Node, model: Model, listing: Listing) -> bool:
    began = now()
    response = await get(cluster, node, path_of_listing(listing), "listing", token_of(listing.viewer))
    if response.is_ok:
        model.saw_listing(began, listing, response.body["conversations"])
    return response.is_ok


async def read_as_another_user(cluster: Cluster, node: Node, chat: Chat, rest: str) -> None:
    [other] = set(USERS) - {chat.user}
    headers = token_of(other) | {"accept": "text/event-stream"}
    response = await get(cluster, node, path_of(chat.id, rest), chat.id, headers, expected=(403,))
    chat.require(not response.is_ok, f"the token of {other} can read {rest}")


async def _read_log(cluster: Cluster, node: Node, chat: Chat) -> Response:
    began = now()
    response = await _get_of_chat(cluster, node, path_of(chat.id, WHOLE_LOG), chat)
    if response.is_ok:
        # An ETag begins with the version.
        etag = response.headers.get("etag")
        chat.saw_log(began, response.body["events"], int(etag[3:].split("-")[0], 16) if etag else None)
    return response


async def _get_of_chat(cluster: Cluster, node: Node, path: str, chat: Chat) -> Response:
    response = await get(cluster, node, path, chat.id, {}, expected=(404,))
    if response.status == 404:
        chat.saw_missing()
    return response


async def get(
    cluster: Cluster,
    node: Node,
    path: str,
    subject: str,
    headers: dict[str, str],
    expected: tuple[int, ...] = (),
    timeout: float = 40,
) -> Response:
    """A read that must succeed, find the node unavailable, or have one of the `expected` statuses."""
    began = now()
    response = await node.request("GET", path, timeout=timeout, headers=headers)
    result = f"{response.status} {response.error or response.headers.get('etag', '')}"
    cluster.timeline.note_request(subject, f"GET {path} at {node.name} since {began:.3f}: {result}")
    # A node judges a token's expiry by its own clock.
    is_token_untimely = response.status == 401 and "authorization" in headers and node.may_have_wrong_clock
    if response.status not in (0, 200, 429, 503, *expected) and not is_token_untimely and not cluster.excuses(response):
        raise Violation(f"a read has failed: GET {path}: {response.status} {response.body}", subject)
    return response
