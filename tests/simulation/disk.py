"""A node's disk: power cuts, damage, and a search of its files.

A power cut follows the rules of `tests/support/recording.rs`. Bytes are safe if a sync of their file began after they
were written, and returned. A name is safe after the same for its directory. Everything else may be lost, kept, or kept
in part. `library/disk.c` records the changes, and describes that record.
"""

import ctypes
import os
import re
import shutil
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import NamedTuple
from uuid import UUID

BLOCK_BYTES = 4096
ZSTD_MAGIC = re.compile(rb"\x28\xb5\x2f\xfd")
UNPACKED_BYTES_MAX = 1 << 24


class Change(NamedTuple):
    position: int
    kind: str
    # The file or directory whose sync makes the change safe.
    inode: int
    fields: list[str]
    old_bytes: bytes


class Disk:
    def __init__(self, root: Path, random: Random) -> None:
        self.root = root
        self.data = root / "data"
        self._random = random
        self.replace()

    def replace(self) -> None:
        shutil.rmtree(self.root, ignore_errors=True)
        self.data.mkdir(parents=True, mode=0o700)
        self.reboot()

    def reboot(self) -> None:
        """Makes the files safe as they are now. The node must be down."""
        shutil.rmtree(self.root / "attic", ignore_errors=True)
        (self.root / "attic").mkdir()
        (self.root / "changes").write_bytes(b"")
        (self.root / "boot_id").write_text(str(UUID(int=self._random.getrandbits(128))))

    def cut_power(self, is_torn: bool) -> int:
        """Undoes the changes that were not synced, or if `is_torn` a random part of them. Returns their number."""
        unsynced = self._unsynced()
        writes: dict[int, list[Change]] = defaultdict(list)
        for change in unsynced:
            if change.kind == "write":
                writes[change.inode].append(change)
        for inode, changes in writes.items():
            with suppress(FileNotFoundError):
                self._undo_writes(self._path_of(inode), changes, is_torn)
        names = [change for change in unsynced if change.kind != "write"]
        for change in reversed(self._lost(names, is_torn)):
            with suppress(FileNotFoundError):
                self._undo_name(change)
        self.reboot()
        return len(unsynced)

    def damage(self) -> str:
        """Flips a bit in a file of the journal, and says where."""
        journal = [path for path in self._files() if path.suffix in (".segment", ".sealed")]
        used = {path: length for path in journal if (length := len(path.read_bytes().rstrip(b"\0")))}
        if not used:
            return "nothing"
        path = self._random.choice(list(used))
        offset = self._random.randrange(used[path])
        with path.open("r+b", buffering=0) as file:
            [byte] = os.pread(file.fileno(), 1, offset)
            os.pwrite(file.fileno(), bytes([byte ^ 1 << self._random.randrange(8)]), offset)
        return f"{path.name} at offset {offset}"

    def contents(self) -> Iterator[tuple[Path, bytes]]:
        """The bytes of each file, and those of each zstd frame in it. This knows nothing of the files' formats."""
        for path in self._files():
            content = path.read_bytes()
            yield path, content
            for frame in ZSTD_MAGIC.finditer(content):
                yield path, _unpack(content[frame.start() :])

    def _files(self) -> list[Path]:
        return sorted(path for path in self.data.rglob("*") if path.is_file())

    def _path_of(self, inode: int) -> Path:
        for path in self.root.rglob("*"):
            if path.stat().st_ino == inode:
                return path
        raise FileNotFoundError

    def _unsynced(self) -> list[Change]:
        changes = []
        synced: dict[int, int] = {}
        with (self.root / "changes").open("rb") as record:
            while line := record.readline():
                position = record.tell() - len(line)
                kind, inode, *fields = line.decode().split()
                if kind == "sync":
                    synced[int(inode)] = max(int(fields[0]), synced.get(int(inode), 0))
                else:
                    old_bytes = record.read(int(fields.pop())) if kind == "write" else b""
                    changes.append(Change(position, kind, int(inode), fields, old_bytes))
        return [change for change in changes if change.position >= synced.get(change.inode, 0)]

    def _lost(self, changes: list[Change], is_torn: bool) -> list[Change]:
        """Of several changes to one thing, a torn disk keeps the first ones."""
        return changes[self._random.randint(0, len(changes)) :] if is_torn else changes

    def _undo_writes(self, path: Path, changes: list[Change], is_torn: bool) -> None:
        by_block: dict[int, list[Change]] = defaultdict(list)
        for change in changes:
            offset, length, _ = map(int, change.fields)
            for block in range(offset - offset % BLOCK_BYTES, offset + length, BLOCK_BYTES):
                by_block[block].append(change)
        with path.open("r+b", buffering=0) as file:
            size = path.stat().st_size
            for block, of_block in by_block.items():
                for change in reversed(self._lost(of_block, is_torn)):
                    offset, length, _ = map(int, change.fields)
                    start, end = max(block, offset), min(block + BLOCK_BYTES, offset + length)
                    old = change.old_bytes[start - offset : end - offset]
                    os.pwrite(file.fileno(), old.ljust(end - start, b"\0"), start)
            lost = self._lost(changes, is_torn)
            file.truncate(int(lost[0].fields[2]) if lost else size)

    def _undo_name(self, change: Change) -> None:
        path = self._path_of(change.inode) / change.fields[0]
        attic = self.root / "attic"
        match change.kind, change.fields[1:]:
            case "create", _:
                path.rename(attic / f"created-{change.position}")
            case "remove", [removed]:
                (attic / removed).rename(path)
            case "rename", [old_directory, old_name, replaced]:
                path.rename(self._path_of(int(old_directory)) / old_name)
                if replaced != "0":
                    (attic / replaced).rename(path)


_zstd = ctypes.CDLL("libzstd.so.1")
_zstd.ZSTD_findFrameCompressedSize.restype = _zstd.ZSTD_decompress.restype = ctypes.c_ssize_t
_unpacked = ctypes.create_string_buffer(UNPACKED_BYTES_MAX)


def _unpack(data: bytes) -> bytes:
    """What the zstd frame at the start of `data` holds, or nothing if that is not a whole frame."""
    length = _zstd.ZSTD_findFrameCompressedSize(data, ctypes.c_size_t(len(data)))
    if length > 0:
        length = _zstd.ZSTD_decompress(_unpacked, ctypes.c_size_t(len(_unpacked)), data, ctypes.c_size_t(length))
    return ctypes.string_at(_unpacked, max(length, 0))
