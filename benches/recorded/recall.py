"""Measures which share of a question's evidence the recall tool finds in a public benchmark, beside plain BM25.

    python benches/recorded/recall.py URL DATA...

DATA is `data/locomo10.zip` of snap-research/locomo, or the folder of one chat of mohammadtavakoli78/BEAM, such as
`chats/100K/2`. The question is the query. The conversations expire after ten minutes. docs/benchmarks.md has the
results.
"""

import json
import math
import re
import sys
import uuid
import zipfile
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from statistics import mean
from typing import Any, NamedTuple
from urllib.parse import urlencode
from urllib.request import Request, urlopen

HITS = 10
# LoCoMo's questions of this category have no answer.
UNANSWERABLE = 5


class Chat(NamedTuple):
    messages: list[dict[str, str]]
    # Each question, with the positions of the messages that answer it.
    questions: list[tuple[str, set[int]]]


def locomo(path: Path) -> Iterator[Chat]:
    archive = zipfile.ZipFile(path)
    for name in archive.namelist():
        if not name.endswith(".json"):
            continue
        sample = json.loads(archive.read(name))
        talk = sample.get("conversation", sample)
        sessions = sorted(int(key.removeprefix("session_")) for key in talk if re.fullmatch(r"session_\d+", key))
        turns = [turn for number in sessions for turn in talk[f"session_{number}"]]
        chat = Chat([], [])
        for turn in turns:
            photo = f" [photo: {turn['blip_caption']}]" if turn.get("blip_caption") else ""
            role = "user" if turn["speaker"] == talk["speaker_a"] else "assistant"
            chat.messages.append({"role": role, "content": f"{turn['speaker']}: {turn['text']}{photo}"})
        for probe in sample["qa"]:
            if probe["category"] != UNANSWERABLE:
                ids = re.findall(r"D\d+:\d+", " ".join(probe.get("evidence", [])))
                chat.questions.append((probe["question"], {at for at, it in enumerate(turns) if it["dia_id"] in ids}))
        yield chat


def beam(folder: Path) -> Iterator[Chat]:
    batches = json.loads((folder / "chat.json").read_text())
    turns = [message for batch in batches for turn in batch["turns"] for message in turn]
    positions = {turn["id"]: at for at, turn in enumerate(turns)}

    def evidence(ids: Any) -> set[int]:
        if isinstance(ids, dict):
            return evidence(list(ids.values()))
        if isinstance(ids, list):
            return {at for each in ids for at in evidence(each)}
        return {positions[ids]} if ids in positions else set()

    probes = json.loads((folder / "probing_questions/probing_questions.json").read_text())
    # What follows the arrows is a note of the generator.
    messages = [{"role": turn["role"], "content": turn["content"].split("->->")[0]} for turn in turns]
    yield Chat(
        messages, [(it["question"], evidence(it.get("source_chat_ids"))) for kind in probes.values() for it in kind]
    )


def words(text: str) -> Counter[str]:
    return Counter(re.findall(r"\w+", text.lower()))


def bm25(messages: list[Counter[str]], query: str) -> list[int]:
    """The positions of whole messages, the best first, with the usual k1 = 1.2 and b = 0.75."""
    lengths = [message.total() for message in messages]
    usual = mean(lengths)
    scores: dict[int, float] = defaultdict(float)
    for word in words(query):
        found = [(at, message[word]) for at, message in enumerate(messages) if word in message]
        rarity = math.log((len(messages) + 1) / (len(found) + 0.5))
        for at, count in found:
            scores[at] += rarity * count / (count + 1.2 * (0.25 + 0.75 * lengths[at] / usual))
    return sorted(scores, key=lambda at: (-scores[at], at))


def send(url: str, body: Any = None) -> Any:
    data = json.dumps(body).encode() if body else None
    with urlopen(Request(url, data, {"content-type": "application/json"})) as response:
        return json.load(response)


def recall(conversation: str, query: str, max_tokens: int) -> list[int]:
    """The positions of the messages that have the hits, the best first."""
    text = send(f"{conversation}/recall?" + urlencode({"q": query, "max_tokens": max_tokens}))["text"]
    return list(dict.fromkeys(int(seq) - 1 for seq in re.findall(r"\n\nseq (\d+) ", text)))


def main(url: str, *paths: str) -> None:
    shares: dict[str, list[float]] = defaultdict(list)
    for chat in (chat for path in map(Path, paths) for chat in (beam if path.is_dir() else locomo)(path)):
        conversation = f"{url}/v1/conversations/recall-{uuid.uuid4()}"
        for start in range(0, len(chat.messages), 50):
            events = chat.messages[start : start + 50]
            send(f"{conversation}/events", {"create": {"expires_in_seconds": 600}, "events": events})
        counts = [words(message["content"]) for message in chat.messages]
        for question, evidence in filter(lambda entry: entry[1], chat.questions):
            found = {
                f"recall, first {HITS} messages": recall(conversation, question, 8_000)[:HITS],
                "recall, first page": recall(conversation, question, 2_000),
                f"BM25, first {HITS} messages": bm25(counts, question)[:HITS],
            }
            for name, positions in found.items():
                shares[name].append(len(evidence.intersection(positions)) / len(evidence))
    for name, of_questions in shares.items():
        print(f"{name}: {mean(of_questions):.1%} of the evidence of {len(of_questions)} questions")


if __name__ == "__main__":
    main(*sys.argv[1:])
