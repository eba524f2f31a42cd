"""A node's data directory: damage, and a search of its files. The node may change them at any moment."""

import ctypes
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

ZSTD_MAGIC = re.compile(rb"\x28\xb5\x2f\xfd")
UNPACKED_BYTES_MAX = 1 << 24


class Disk:
    def __init__(self, data: Path) -> None:
        self.data = data
        self.replace()

    def replace(self) -> None:
        shutil.rmtree(self.data, ignore_errors=True)
        self.data.mkdir(mode=0o700)

    def damage(self, random: Random) -> str | None:
        """Flips a bit in a file of the journal, and says where. Returns None if it has hit nothing."""
        journal = [(path, content) for path, content in self._files() if path.suffix in (".segment", ".sealed")]
        used = {path: length for path, content in journal if (length := len(content.rstrip(b"\0")))}
        if not used:
            return None
        path = random.choice(list(used))
        offset = random.randrange(used[path])
        with suppress(FileNotFoundError), path.open("r+b", buffering=0) as file:
            if old := os.pread(file.fileno(), 1, offset):
                os.pwrite(file.fileno(), bytes([old[0] ^ 1 << random.randrange(8)]), offset)
                return f"{path.name} at offset {offset}"
        return None

    def contents(self) -> Iterator[tuple[Path, bytes]]:
        """The bytes of each file, and those of each zstd frame in it. This knows nothing of the files' formats."""
        for path, content in self._files():
            yield path, content
            for frame in ZSTD_MAGIC.finditer(content):
                yield path, _unpack(content[frame.start() :])

    def _files(self) -> Iterator[tuple[Path, bytes]]:
        for directory, _, names in os.walk(self.data):
            for name in sorted(names):
                path = Path(directory, name)
                with suppress(FileNotFoundError):
                    yield path, path.read_bytes()


_zstd = ctypes.CDLL("libzstd.so.1")
_zstd.ZSTD_findFrameCompressedSize.restype = _zstd.ZSTD_decompress.restype = ctypes.c_ssize_t
_unpacked = ctypes.create_string_buffer(UNPACKED_BYTES_MAX)


def _unpack(data: bytes) -> bytes:
    """What the zstd frame at the start of `data` holds, or nothing if that is not a whole frame."""
    length = _zstd.ZSTD_findFrameCompressedSize(data, ctypes.c_size_t(len(data)))
    if length > 0:
        length = _zstd.ZSTD_decompress(_unpacked, ctypes.c_size_t(len(_unpacked)), data, ctypes.c_size_t(length))
    return ctypes.string_at(_unpacked, max(length, 0))
