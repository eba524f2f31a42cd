"""Reads of logs, windows and listings. The model checks the content of each, and this module checks its status.

Each function returns whether the node had a definite response. During faults, a node may be unavailable.
"""

from cluster import Cluster, Node, Response
from model import Chat, Model
from timeline import Violation, now

# `versions` adds `copy_of` to copies.
WHOLE_LOG = "/events?limit=1000&versions=true"
# All chats belong to one user, so each of these listings contains them all. Each uses another index.
USER = "42"
LISTINGS = ["order=id", "order=updated", f"order=updated&metadata.user={USER}"]


def path_of(chat_id: str, rest: str = "") -> str:
    return f"/v1/conversations/{chat_id}{rest}"


async def read_log(cluster: Cluster, node: Node, chat: Chat) -> bool:
    return (await _read_log(cluster, node, chat)).status in (200, 404)


async def read_window(cluster: Cluster, node: Node, chat: Chat) -> bool:
    began = now()
    window = await _get(cluster, node, path_of(chat.id, "/window"), chat)
    if not window.is_ok:
        return window.status == 404
    chat.saw_window(began, window.body)
    log = await _read_log(cluster, node, chat)
    if log.is_ok:
        chat.compare_window(began, window.body, log.body["events"])
    return log.status in (200, 404)


async def read_listing(cluster: Cluster, node: Node, model: Model, query: str) -> bool:
    began = now()
    response = await _get(cluster, node, f"/v1/conversations?limit=1000&{query}", None)
    if response.is_ok:
        model.saw_listing(began, response.body["conversations"])
    return response.is_ok


async def _read_log(cluster: Cluster, node: Node, chat: Chat) -> Response:
    began = now()
    response = await _get(cluster, node, path_of(chat.id, WHOLE_LOG), chat)
    if response.is_ok:
        # An ETag begins with the version.
        etag = response.headers.get("etag")
        chat.saw_log(began, response.body["events"], int(etag[3:].split("-")[0], 16) if etag else None)
    return response


async def _get(cluster: Cluster, node: Node, path: str, chat: Chat | None) -> Response:
    began = now()
    response = await node.request("GET", path)
    result = f"{response.status} {response.error or response.headers.get('etag', '')}"
    subject = chat.id if chat else "listing"
    cluster.timeline.note_request(subject, f"GET {path} at {node.name} since {began:.3f}: {result}")
    if chat and response.status == 404:
        chat.saw_missing()
    elif response.status not in (0, 200, 429, 503) and not cluster.excuses(response):
        raise Violation(f"a read has failed: GET {path}: {response.status} {response.body}", subject)
    return response
