"""Puts the server into the wheel, as the script `fastpaca`.

`WHEEL_SERVER` is the path of a finished binary, or `none` for a wheel with only the client. If it is unset, cargo
builds the server on Linux and macOS.
"""

import json
import os
import re
import shutil
import struct
import subprocess
import sys
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

# By the `e_machine` field of an ELF header, and by `cputype` of a Mach-O header.
ELF_MACHINES = {62: "x86_64", 183: "aarch64"}
MACH_O_MACHINES = {0x0100_0007: "x86_64", 0x0100_000C: "arm64"}
# Where the load commands LC_VERSION_MIN_MACOSX and LC_BUILD_VERSION have the oldest macOS that runs the program.
MACOS_VERSION_OFFSETS = {0x24: 8, 0x32: 12}


class ServerHook(BuildHookInterface):  # type: ignore[type-arg]
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        server = self.server()
        if server is not None:
            build_data["tag"] = f"py3-none-{platform_tag(server)}"
            build_data["pure_python"] = False
            build_data["shared_scripts"] = {str(server): "fastpaca"}

    def server(self) -> Path | None:
        chosen = os.environ.get("WHEEL_SERVER")
        if chosen == "none":
            return None
        if chosen:
            path = Path(self.root, chosen)
            if not path.is_file():
                raise FileNotFoundError(f"WHEEL_SERVER must be `none` or the server's binary, but {path} is no file")
            return path
        if sys.platform not in ("linux", "darwin") or not shutil.which("cargo"):
            self.app.display_warning("Building only the client: the server needs Linux or macOS, and cargo.")
            return None
        build = ["cargo", "build", "--release", "--locked", "--message-format=json-render-diagnostics"]
        messages = subprocess.run(build, cwd=self.root, stdout=subprocess.PIPE, check=True).stdout
        return next(Path(path) for line in messages.splitlines() if (path := json.loads(line).get("executable")))


def platform_tag(server: Path) -> str:
    """Describes the binary, which may have been built on another machine."""
    binary = server.read_bytes()
    magic, mach_o_machine, elf_machine = struct.unpack_from("<4sI10xH", binary.ljust(20))
    if magic == b"\x7fELF" and elf_machine in ELF_MACHINES:
        machine = ELF_MACHINES[elf_machine]
        glibc = max(map(int, re.findall(rb"\0GLIBC_2\.(\d+)", binary)), default=None)
        return f"linux_{machine}" if glibc is None else f"manylinux_2_{glibc}_{machine}"
    if magic == b"\xcf\xfa\xed\xfe" and mach_o_machine in MACH_O_MACHINES:
        return f"macosx_{oldest_macos(binary)}_{MACH_O_MACHINES[mach_o_machine]}"
    raise ValueError(f"{server} is not a program for Linux or macOS on x86-64 or arm64")


def oldest_macos(binary: bytes) -> str:
    at = 32  # The load commands follow the header.
    while (command := struct.unpack_from("<II", binary, at))[0] not in MACOS_VERSION_OFFSETS:
        at += command[1]
    _, minor, major = struct.unpack_from("<BBH", binary, at + MACOS_VERSION_OFFSETS[command[0]])
    # From macOS 11 on, pip knows only major versions.
    return f"{major}_{minor if major < 11 else 0}"
