"""The CPU that `fastpaca import` and `fastpaca export --all` take for each small chat.

    python3 benches/bulk.py PROGRAM [OTHER_PROGRAM ...] [--chats 20000] [--rounds 3]

The programs take turns, each with a new node. A chat has two short messages. CPU is that of the server and the
command together, and the median of the rounds. It needs Linux.
"""

import argparse
import json
import statistics
import tempfile
from collections import defaultdict
from pathlib import Path

from backups import serving


def write_chats(path: Path, chats: int) -> None:
    with path.open("w") as file:
        for number in range(chats):
            first = {"conversation": {"id": f"chat-{number}", "metadata": {"user": f"user-{number // 10}"}}}
            events = [{"role": role, "content": f"Message {number}"} for role in ("user", "assistant")]
            file.writelines(json.dumps(line) + "\n" for line in (first, *events))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", nargs="+")
    parser.add_argument("--chats", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    costs: dict[tuple[str, str], list[float]] = defaultdict(list)
    for program in arguments.programs * arguments.rounds:
        with tempfile.TemporaryDirectory() as work, serving(program, Path(work, "data")) as node:
            write_chats(Path(work, "chats"), arguments.chats)
            for words in (["import", f"{work}/chats"], ["export", "--all", "-o", f"{work}/export"]):
                costs[words[0], program].append(1000 * node.run(*words).seconds / arguments.chats)
    for (command, program), rounds in sorted(costs.items()):
        spread = f"{min(rounds):.2f} to {max(rounds):.2f}"
        print(f"{command} with {program}: {statistics.median(rounds):.2f} ms for each chat ({spread})")


if __name__ == "__main__":
    main()
