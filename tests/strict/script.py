"""What the model says: rounds of calls and a reply. Sometimes it first recalls a serial that has left its window."""

import itertools
import random
import re
from collections.abc import Callable

from prompts import Prompt
from protocols import Json
from provider import Says

SENTENCES = [
    "Please check whether we still have enough of the blue ones.",
    "The supplier promised a delivery for tomorrow, but has not confirmed it.",
    "Approximately 120 items were returned on 2024-03-01 because of damaged packaging.",
    "The invoice lists a price of $18.50, which the customer disputes.",
    "It is on the third shelf, next to the large door.",
    "Nobody has counted them since the warehouse moved (see stock/notes.txt).",
]


class Script:
    """`log` returns the transcript as text, and `fault` is told of a failed recall."""

    def __init__(self, seed: str, chance: random.Random, log: Callable[[], str], fault: Callable[[str], None]) -> None:
        self.seed = seed
        self.random = chance
        self.log = log
        self.fault = fault
        self.numbers = itertools.count()
        # The responses in the rest of this turn.
        self.plan: list[Says] = []
        self.wanted: str | None = None
        self.recalled = 0

    def name(self, kind: str) -> str:
        return f"{kind}{self.seed}x{next(self.numbers)}"

    def prose(self, words: int) -> str:
        return " ".join(self.random.choices(SENTENCES, k=1 + words // 12))

    def size(self, usual: int, large: int) -> int:
        return self.random.randint(large // 2, large) if self.random.random() < 0.08 else self.random.randint(3, usual)

    def says(self, words: int, calls: list[tuple[str, Json]]) -> Says:
        id = self.name("reply")
        return Says(id, f"{id} {self.prose(words)}" if words else "", calls, self.size(60, 400))

    def plan_turn(self, tools: list[str]) -> dict[str, str]:
        """Returns the results of the calls, by crate."""
        pick = self.random.choice
        results = {}
        self.plan = []
        self.wanted = None
        for _ in range(pick([0, 0, 1, 1, 2, 3, 8])):
            # The calls and results of the widest round are more blocks than a gateway's cache looks back.
            crates = [self.name("crate") for _ in range(pick([1] * 16 + [2, 2, 3, 11]))]
            for crate in crates:
                half = self.size(120, 2_500) if len(crates) < 4 else 3
                serial = f"SN{self.random.randrange(10**8)}"
                results[crate] = f"{self.prose(half)} {crate} has {serial} {self.prose(half)}"
            calls: list[tuple[str, Json]] = [(pick(tools), {"crate": crate}) for crate in crates]
            self.plan.append(self.says(pick([0, 8]), calls))
        self.plan.append(self.says(self.size(80, 500), []))
        return results

    def plan_plain_turn(self, tool: str, rounds: int) -> dict[str, str]:
        """Like `plan_turn`, with one call in each round and only short texts."""
        crates = [self.name("crate") for _ in range(rounds)]
        self.plan = [*(self.says(0, [(tool, {"crate": crate})]) for crate in crates), self.says(20, [])]
        return {crate: self.prose(20) for crate in crates}

    def respond(self, prompt: Prompt, may_recall: bool) -> Says:
        if self.wanted:
            self.check_recalled(prompt.blocks[-1].content)
        elif may_recall and len(self.plan) == 1 and self.random.random() < 0.25:
            self.plan[:0] = self.search(prompt)
        return self.plan.pop(0)

    def search(self, prompt: Prompt) -> list[Says]:
        """Looks for a serial that the transcript has, and the prompt lacks."""
        shown = " ".join(block.content for block in prompt.blocks)
        known = re.findall(r"(crate\w+) has (SN\d+) ", self.log())
        if not (lost := sorted({(crate, serial) for crate, serial in known if serial not in shown})):
            return []
        crate, self.wanted = self.random.choice(lost)
        return [self.says(0, [("recall_conversation", {"query": f"Which serial does {crate} have?"})])]

    def check_recalled(self, result: str) -> None:
        """The first page must have the serial, unless the window has no room for a whole page."""
        if str(self.wanted) in result:
            self.recalled += 1
        elif "characters omitted" not in result:
            self.fault(f"{self.wanted} is not in {result!r}")
        self.wanted = None
