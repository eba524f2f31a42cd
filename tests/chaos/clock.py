"""A node's wall clock, which libfaketime shifts as in `tests/support/clock.rs`. The monotonic clock stays right."""

from glob import glob
from pathlib import Path


class Clock:
    def __init__(self, file: Path) -> None:
        self._file = file
        self.shift(0)

    def shift(self, seconds: int) -> None:
        """Sets the clock to this many seconds from the right time. The node notices within two seconds."""
        draft = self._file.with_suffix(".next")
        draft.write_text(f"{seconds:+}s\n")
        draft.replace(self._file)

    def environment(self) -> dict[str, str]:
        """The variables with which a process uses this clock."""
        libraries = glob("/usr/lib*/faketime/libfaketime.so.1") + glob("/usr/lib/*/faketime/libfaketime.so.1")
        if not libraries:
            raise FileNotFoundError("a wrong clock needs libfaketime: install faketime")
        return {
            "LD_PRELOAD": libraries[0],
            "FAKETIME_TIMESTAMP_FILE": str(self._file),
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "NO_FAKE_STAT": "1",
        }


def remove_shared_memory(process_id: int) -> None:
    """Removes what libfaketime leaves behind in a process that is killed."""
    for name in ("faketime_shm", "sem.faketime_sem"):
        Path(f"/dev/shm/{name}_{process_id}").unlink(missing_ok=True)
