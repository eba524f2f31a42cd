"""Runs clients, operators and overlapping faults against real nodes, and checks all that they see against a model.

    python3 tests/chaos BINARY 17              runs seed 17, and prints its timeline
    python3 tests/chaos BINARY 1-20 25         runs these seeds
    python3 tests/chaos BINARY --search 600    runs new seeds for ten minutes
    python3 tests/chaos BINARY --planted       checks that the tests catch the faults of `planted.py`

A seed chooses the settings, the features, and the order of faults and commands. It does not fix their timing, so a
failure may take several runs to repeat. A run that fails keeps its logs, disks and backups.

It needs Linux, libfaketime and libzstd, but not root. Read it in this order:

    driver.py                  the course of one seed, and `plan.py` what the seed chooses first
    clients.py, operators.py   the workload, and `reads.py` its reads
    pages.py, users.py         what follows the workload with a user's token: lists, streams and replies
    faults.py                  what goes wrong, by way of `clock.py`, `network.py` and `disk.py`
    model.py, oracle.py        what must hold
    cluster.py, timeline.py    nodes, requests and commands, and the record of them

`docs/decisions/034-overlapping-faults-run-in-real-time.md` has the reasons.
"""

import argparse
import random
import re
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import chdir
from pathlib import Path

import driver
from planted import EXPECTED, FaultyProxy
from timeline import Timeline, now

# With --coverage, the seeds together must have each of these.
REQUIRED_OVERLAPS = [
    "a redaction during a wipe",
    "a redaction during a backup",
    "an erasure during an outage",
    "an erasure during a wrong clock",
    "an append during a partition",
    "a start during a wrong clock",
    "a crash during a wipe",
    "a transfer during a wipe",
    "a stream during an outage",
    "a waiting listing during a partition",
    "a streamed chunk during a slow node",
]
# With --basics, the seeds together must have each of these.
BASICS = ["a crash", "a partition", "a pause", "damage", "an expiry"]
# Faults are planted in this seed, which is cheap: it has one node.
PLANTED_SEED = 21


def main() -> int:
    options = parse_options()
    binary = options.binary.resolve(strict=True)
    # The nodes must not outlive this process.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    is_one_seed = len(options.seeds) == 1 and options.seeds[0].isdigit()
    overlaps = Counter[str]()
    actions = Counter[str]()
    passed = [catches(binary, fault) for fault in EXPECTED] if options.planted else []
    for seed in seeds_of(options):
        timeline = Timeline()
        passed.append(run(binary, seed, timeline, is_verbose=is_one_seed))
        overlaps += timeline.overlaps
        actions += timeline.actions
    print(f"{sum(passed)} of {len(passed)} runs passed.")
    is_covered = not options.coverage or report_coverage(overlaps, REQUIRED_OVERLAPS)
    has_basics = not options.basics or report_coverage(actions, BASICS)
    return 0 if is_covered and has_basics and all(passed) else 1


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/chaos", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary", type=Path, help="the build of fastpaca to run")
    parser.add_argument("seeds", nargs="*", help="numbers, or ranges such as 1-20")
    parser.add_argument("--search", type=float, default=0, metavar="SECONDS", help="run new seeds for this long")
    parser.add_argument("--coverage", action="store_true", help="count overlaps, and fail if a required one is missing")
    parser.add_argument("--basics", action="store_true", help="fail unless the seeds had: " + ", ".join(BASICS))
    parser.add_argument("--planted", action="store_true", help="plant faults, and fail if one is not caught")
    options = parser.parse_intermixed_args()
    if not options.seeds and not options.search and not options.planted:
        parser.error("name a seed, or use --search")
    return options


def seeds_of(options: argparse.Namespace) -> Iterator[int]:
    for seeds in options.seeds:
        first, _, last = seeds.partition("-")
        yield from range(int(first), int(last or first) + 1)
    end = time.monotonic() + options.search
    while time.monotonic() < end:
        yield random.randrange(10**9)


def run(binary: Path, seed: int, timeline: Timeline, is_verbose: bool) -> bool:
    """Runs a seed in a directory of its own, and prints the result. Returns whether it has passed."""
    directory = Path(tempfile.mkdtemp(prefix=f"chaos-{seed}-"))
    with chdir(directory):
        violation = driver.run(binary, seed, timeline, proxy=None)
    if violation:
        (directory / "timeline.txt").write_text(timeline.whole())
        print(timeline.about(violation.chat))
        print(f"FAILED seed {seed}: {violation}")
        print(f"Logs, disks and the timeline of all chats are in {directory}", flush=True)
        return False
    shutil.rmtree(directory)
    if is_verbose:
        print(timeline.about(None))
    print(f"passed seed {seed} in {now():.0f} s", flush=True)
    return True


def catches(binary: Path, fault: str) -> bool:
    """Runs a seed with a planted fault. Returns whether it has failed for that reason."""
    with tempfile.TemporaryDirectory(prefix=f"chaos-{fault}-") as directory, chdir(directory):
        violation = driver.run(binary, PLANTED_SEED, Timeline(), FaultyProxy(fault))
    is_caught = bool(re.search(EXPECTED[fault], str(violation)))
    print(f"{'caught' if is_caught else 'FAILED to catch'} {fault}: {violation}", flush=True)
    return is_caught


def report_coverage(counts: Counter[str], required: list[str]) -> bool:
    for name, times in sorted(counts.items()):
        print(f"{times:7} {name}")
    missing = [name for name in required if not counts[name]]
    for name in missing:
        print(f"FAILED coverage: no seed had {name}")
    return not missing


if __name__ == "__main__":
    sys.exit(main())
