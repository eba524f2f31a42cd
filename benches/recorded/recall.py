"""Counts how often the first page of the recall tool has a lost value, given a query that lacks that value.

    python benches/recorded/recall.py URL GIT_DIR

GIT_DIR is a clone of badlogic/pi-mono. Each line of `recall_queries.jsonl` has a path or a colour that a reply in one
of its recorded sessions uses, although `auto` has cut it from the window, and two queries for it. The queries are
model-labelled. Needs langchain-core. docs/benchmarks.md has the results.
"""

import json
import sys
from collections import Counter
from pathlib import Path
from urllib.parse import urlencode

from cost import Trajectory, trajectories

STYLES = ("keywords", "question")


def main(url: str, git_dir: str) -> None:
    runs = [Trajectory(url, messages) for _, messages in trajectories(git_dir)]
    paths = [run.store({}) for run in runs]
    cases = [json.loads(line) for line in Path(__file__).with_name("recall_queries.jsonl").read_text().splitlines()]
    found = Counter[str]()
    for case in cases:
        for style in STYLES:
            assert Path(case["value"]).name not in case[style], case
            query = urlencode({"q": case[style], "before": case["messages"] + 1})
            page = runs[case["session"]].send(f"{paths[case['session']]}/recall?{query}")["text"]
            found[style] += case["value"] in page
            if case["value"] not in page:
                print(f"missed {case['value']}: {case[style]}")
    for style in STYLES:
        print(f"{style}: {found[style]} of {len(cases)}")


if __name__ == "__main__":
    main(*sys.argv[1:])
