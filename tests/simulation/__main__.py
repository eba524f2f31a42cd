"""Simulates a whole cluster beneath an unchanged binary: its nodes, clients, operators and faults, all from one seed.

    python3 tests/simulation BINARY 17              runs seed 17, and prints its timeline
    python3 tests/simulation BINARY 1-20 25         runs these seeds
    python3 tests/simulation BINARY --search 600    runs new seeds for ten minutes

It needs Linux with glibc, a C compiler and libzstd, and neither root nor a network. Read it in this order:

    driver.py                      the course of one seed, and `plan.py` what the seed chooses first
    clients.py, operators.py       the workload
    faults.py                      what goes wrong, by way of `network.py` and `disk.py`
    model.py, oracle.py            what must hold
    cluster.py, timeline.py        nodes, requests and commands, and the record of them
    world.py, library/             the scheduler

`docs/decisions/034-the-simulation-runs-the-real-binary.md` has the reasons.
"""

import argparse
import ctypes
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

HERE = Path(__file__).resolve().parent
COMPILE = "cc -O2 -Wall -Wextra -shared -fPIC -fvisibility=hidden -ftls-model=initial-exec -U_FORTIFY_SOURCE"
ADDR_NO_RANDOMIZE = 0x40000
# A seed that takes this long in real time is stuck, probably in a call that the library does not replace.
REAL_SECONDS_MAX = 900

# With --coverage, the seeds together must have each of these.
REQUIRED_OVERLAPS = [
    "a redaction during a transfer",
    "a redaction during a wipe",
    "a redaction during a backup",
    "an erasure during an outage",
    "an erasure during a wrong clock",
    "an append during a partition",
    "a start during a wrong clock",
    "a crash during a wipe",
    "a power cut during a wipe",
]


@dataclass
class Result:
    failure: str | None
    timeline: list[str] = field(default_factory=list)
    overlaps: dict[str, int] = field(default_factory=dict)
    hashes: dict[str, str] = field(default_factory=dict)
    seconds: float = 0
    cpu_seconds: float = 0


def isolate() -> None:
    """Prepares the driver's process, from which all others inherit."""
    libc = ctypes.CDLL(None)
    # Some hash tables are seeded with addresses.
    if libc.personality(ADDR_NO_RANDOMIZE) < 0:
        raise OSError("address randomisation cannot be switched off")
    # Only one thread runs at a time anyway. Also, programs then find the same number of cores on every machine.
    os.sched_setaffinity(0, {libc.sched_getcpu()})


def run(seed: int, library: Path, options: argparse.Namespace) -> Result:
    with tempfile.TemporaryDirectory(prefix="simulation-", dir="/dev/shm") as name:
        # The processes see only paths of the same length in every run.
        directory = Path(name)
        (directory / "net").mkdir()
        (directory / "fastpaca").symlink_to(options.binary.resolve(strict=True))
        shutil.copy(library, directory)
        environment = {"LD_PRELOAD": "./library.so", "SIMULATION_SEED": str(seed), "SIMULATION_CHAT": options.chat}
        driver = subprocess.Popen(
            [sys.executable, "-B", HERE / "driver.py"],
            cwd=directory,
            env={**environment, "PYTHONHASHSEED": "0"},
            stdin=subprocess.DEVNULL,
            process_group=0,
            preexec_fn=isolate,
        )
        try:
            driver.wait(REAL_SECONDS_MAX)
            return Result(**json.loads((directory / "result.json").read_text()))
        except (subprocess.TimeoutExpired, FileNotFoundError):
            return Result("the simulation has crashed or is stuck")
        finally:
            with suppress(ProcessLookupError):
                os.killpg(driver.pid, signal.SIGKILL)
            driver.wait()
            if options.keep:
                shutil.copytree(directory, options.keep / str(seed), ignore=shutil.ignore_patterns("net", "fastpaca"))


def seeds_of(options: argparse.Namespace) -> Iterator[int]:
    for seeds in options.seeds:
        first, _, last = seeds.partition("-")
        yield from range(int(first), int(last or first) + 1)
    end = time.monotonic() + options.search
    while time.monotonic() < end:
        yield random.randrange(10**9)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "tests/simulation", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("binary", type=Path, help="the build of fastpaca to run")
    parser.add_argument("seeds", nargs="*", help="numbers, or ranges such as 1-20")
    parser.add_argument("--search", type=float, default=0, metavar="SECONDS", help="run new seeds for this long")
    parser.add_argument("--twice", action="store_true", help="run each seed twice, and fail if the runs differ")
    parser.add_argument("--coverage", action="store_true", help="count overlaps, and fail if a required one is missing")
    parser.add_argument("--chat", default="", metavar="ID", help="show this chat's requests in the timeline")
    parser.add_argument("--keep", type=Path, metavar="DIRECTORY", help="keep each seed's logs, disks and backups there")
    options = parser.parse_intermixed_args()
    if not options.seeds and not options.search:
        parser.error("name a seed, or use --search")
    return options


def main() -> int:
    options = parse_options()
    # The driver has a process group of its own, and must not outlive this process.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    is_one_seed = len(options.seeds) == 1 and options.seeds[0].isdigit()
    results: dict[int, Result] = {}
    with tempfile.TemporaryDirectory() as build:
        library = Path(build, "library.so")
        subprocess.run([*COMPILE.split(), "-o", library, *sorted(HERE.glob("library/*.c"))], check=True)
        for seed in seeds_of(options):
            results[seed] = result = run(seed, library, options)
            if options.twice and (again := run(seed, library, options)).hashes != result.hashes:
                result.failure = f"a second run differs: {result.hashes}, and then {again.hashes}"
            if result.failure or is_one_seed:
                print(*result.timeline, sep="\n")
            outcome = f"FAILED seed {seed}: {result.failure}" if result.failure else f"passed seed {seed}"
            cost = f"{result.seconds:.0f} s in {result.cpu_seconds:.1f} s of CPU"
            print(f"{outcome} ({cost}; {', '.join(map(' '.join, result.hashes.items()))})", flush=True)

    failed = [seed for seed, result in results.items() if result.failure]
    seconds = sum(result.seconds for result in results.values())
    cpu_seconds = sum(result.cpu_seconds for result in results.values())
    print(f"{len(failed)} of {len(results)} seeds failed. {seconds:.0f} s took {cpu_seconds:.0f} s of CPU.")
    for seed in failed:
        print(f"Replay with: python3 tests/simulation {options.binary} {seed}")
    is_covered = not options.coverage or report_coverage(list(results.values()))
    return 0 if is_covered and not failed else 1


def report_coverage(results: list[Result]) -> bool:
    overlaps = sum((Counter(result.overlaps) for result in results), Counter[str]())
    for overlap, times in sorted(overlaps.items()):
        print(f"{times:7} {overlap}")
    missing = [overlap for overlap in REQUIRED_OVERLAPS if not overlaps[overlap]]
    for overlap in missing:
        print(f"FAILED coverage: no seed had {overlap}")
    return not missing


if __name__ == "__main__":
    sys.exit(main())
