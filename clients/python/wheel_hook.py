"""Puts the server into the wheel, as the script `fastpaca`.

`WHEEL_SERVER` is the path of a finished binary, or `none` for a wheel with only the client. If it is unset, cargo
builds the server on Linux.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

# By the `e_machine` field of an ELF header.
MACHINES = {62: "x86_64", 183: "aarch64"}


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
        if sys.platform != "linux" or not shutil.which("cargo"):
            self.app.display_warning("Building only the client: the server needs Linux and cargo.")
            return None
        build = ["cargo", "build", "--release", "--locked", "--message-format=json-render-diagnostics"]
        messages = subprocess.run(build, cwd=self.root, stdout=subprocess.PIPE, check=True).stdout
        return next(Path(path) for line in messages.splitlines() if (path := json.loads(line).get("executable")))


def platform_tag(server: Path) -> str:
    """Describes the binary, which may have been built on another machine."""
    binary = server.read_bytes()
    machine = MACHINES.get(int.from_bytes(binary[18:20], "little"))
    if not binary.startswith(b"\x7fELF") or machine is None:
        raise ValueError(f"{server} is not a Linux program for {' or '.join(MACHINES.values())}")
    glibc = max(map(int, re.findall(rb"\0GLIBC_2\.(\d+)", binary)), default=None)
    return f"linux_{machine}" if glibc is None else f"manylinux_2_{glibc}_{machine}"
