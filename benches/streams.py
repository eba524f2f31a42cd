"""The server's CPU and disk for the replies of resumable streams, until all of them have expired.

    python3 benches/streams.py target/release/fastpaca [--replies 10000]

One node gets the requests that `resumable` sends for the AI SDK, without its pauses. A chat has five replies. A reply
has 200 deltas in 20 batches, which is 4 seconds of a model. Its writer waits for its end, and one in ten is resumed.
The chats expire after a minute, and the node then wipes its files. It needs Linux.
"""

import argparse
import asyncio
import json
import random
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any

from backups import ENVIRONMENT, Node, request, serving

WRITERS = 64
REPLIES_PER_CHAT = 5
BATCHES = 20
DELTAS_PER_BATCH = 10
KEEP_SECONDS = 60

Link = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def call(link: Link, method: str, path: str, body: object = None) -> Any:
    reader, writer = link
    writer.write(request(method, path, "" if body is None else json.dumps(body)))
    head = await reader.readuntil(b"\r\n\r\n")
    if b"event-stream" in head:
        return await reader.readuntil(b"\r\n0\r\n\r\n")
    response = await reader.readexactly(int(head.partition(b"content-length:")[2].split()[0]))
    if not head.startswith(b"HTTP/1.1 2"):
        raise RuntimeError(response)
    return json.loads(response)


def batches() -> list[list[dict[str, str]]]:
    def delta() -> dict[str, str]:
        return {"type": "text-delta", "id": "0", "delta": f" {random.randbytes(2).hex()}"}

    chunks = [[delta() for _ in range(DELTAS_PER_BATCH)] for _ in range(BATCHES)]
    chunks[0][:0] = [{"type": "start"}, {"type": "text-start", "id": "0"}]
    chunks[-1] += [{"type": "text-end", "id": "0"}, {"type": "finish"}]
    return chunks


async def write_reply(link: Link, second_link: Link, chat: str, id: str, *, is_resumed: bool) -> None:
    reply = f"{chat}/replies/{id}"
    begin = {"format": "ai-sdk", "if_replying": "proceed", "metadata": {"fastpaca_stream": id}}
    begun = await call(link, "PUT", reply, begin)
    ended = asyncio.create_task(call(second_link, "GET", f"{reply}?wait=60"))
    count = 0
    for chunks in batches():
        await call(link, "POST", f"{reply}/chunks?writer={begun['writer']}&from={count}", {"chunks": chunks})
        count += len(chunks)
    await call(link, "POST", f"{reply}/end?writer={begun['writer']}", {"next": count})
    await ended
    if is_resumed:
        await call(link, "GET", f"{reply}/stream")
    (seq,) = (await call(link, "GET", reply))["seqs"]
    await call(link, "GET", f"{chat}/events?format=ai-sdk&from_seq={seq}&to_seq={seq}")


async def write_all(node: Node, replies: int) -> None:
    chats = iter(range(replies // REPLIES_PER_CHAT))

    async def write() -> None:
        links = [await asyncio.open_connection("127.0.0.1", node.port) for _ in range(2)]
        for number in chats:
            chat = f"streams%2Fchat-{number}"
            await call(links[0], "PUT", chat, {"expires_in_seconds": KEEP_SECONDS})
            for at in range(REPLIES_PER_CHAT):
                is_resumed = (number * REPLIES_PER_CHAT + at) % 10 == 0
                await write_reply(links[0], links[1], chat, f"reply-{at}", is_resumed=is_resumed)
        for _, writer in links:
            writer.close()

    await asyncio.gather(*(write() for _ in range(WRITERS)))


def read(node: Node, path: str) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.port}/{path}") as response:
        return str(response.read().decode())


def has_text(data: Path) -> bool:
    """Whether a file of the journal still has a chunk. The node may delete one meanwhile."""
    try:
        return any(b"text-delta" in file.read_bytes() for file in data.glob("journal/*"))
    except FileNotFoundError:
        return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--replies", type=int, default=10_000)
    arguments = parser.parse_args()
    # By default, the wipe would come within a day.
    ENVIRONMENT["FASTPACA_ERASE_WITHIN_MS"] = str(2_000 * KEEP_SECONDS)
    with tempfile.TemporaryDirectory() as data, serving(arguments.program, Path(data)) as node:
        began = time.monotonic()

        def report(stage: str) -> None:
            disk = sum(file.stat().st_blocks for file in Path(data).rglob("*")) / 2048
            written = int(read(node, "metrics").partition("\nfastpaca_journal_bytes_total ")[2].split()[0]) / 2**20
            costs = f"{node.cpu_seconds():.1f} s of CPU, {written:.0f} MiB journalled, {disk:.0f} MiB on disk"
            print(f"{stage} after {time.monotonic() - began:.0f} s: {costs}", flush=True)

        report("started")
        asyncio.run(write_all(node, arguments.replies))
        report("written")
        while json.loads(read(node, "v1/conversations?limit=1"))["conversations"]:
            time.sleep(1)
        report("expired")
        while has_text(Path(data)):
            time.sleep(10)
        report("wiped")


if __name__ == "__main__":
    main()
