"""Installs the files in target/artifacts as a user of this platform would, and runs the first examples with them.

Needs Python, Node and npm, but no Rust. pip and npm choose among the files of all platforms themselves.
"""

import hashlib
import json
import os
import platform
import re
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib import import_module
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[2]
FILES = ROOT / "target/artifacts"
SECONDS_MAX = 60
REPLY = "Everything is in stock."
NAMES = dict(re.findall(r"^(\w+)_name=(.*)", (ROOT / ".ci/release/names").read_text(), re.MULTILINE))
LOCKED = json.loads((ROOT / "clients/typescript/package.json").read_text())["devDependencies"]
# The README's example connects to a server that is already running. This starts one, and then prints what it stored.
AROUND_README = """import { embedded } from "fastpaca/embedded";
const fp = await embedded(undefined, { settings: { api_key: "the-key-of-the-test" } });
Object.assign(process.env, { FASTPACA_URL: fp.url, FASTPACA_API_KEY: "the-key-of-the-test" });
await import("./readme.js");
for await (const { id } of fp.conversations()) {
  for await (const event of fp.conversation(id).events()) console.log(JSON.stringify(event));
}"""


def run(*command: str | Path) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def example(page: str, language: str, containing: str) -> str:
    blocks: list[str] = re.findall(rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    return next(block for block in blocks if containing in block)


# The packages' tests run these too. Here they only show that an installed package works.
README_PYTHON = example("README.md", "python", "embedded")
README_TYPESCRIPT = example("README.md", "ts", "new Fastpaca()")
EMBEDDED_TYPESCRIPT = example("docs/clients/typescript.md", "ts", "fastpaca/embedded")


@contextmanager
def step(name: str) -> Iterator[None]:
    """Runs in an empty directory, within the time limit."""
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        start = time.monotonic()
        yield
        seconds = time.monotonic() - start
        os.chdir(ROOT)
    print(f"{name}: {seconds:.1f} s", flush=True)
    assert seconds < SECONDS_MAX


class Registry(BaseHTTPRequestHandler):
    """Serves the npm tarballs, and for each package the list of its versions."""

    def do_GET(self) -> None:
        name = unquote(self.path[1:])
        if name.endswith(".tgz"):
            body = (FILES / name).read_bytes()
        else:
            file = next(FILES.glob(name.lstrip("@").replace("/", "-") + "-[0-9]*.tgz"), None)
            if file is None:
                # npm also looks up optional peers, and would retry any other failure for a minute.
                return self.send_error(404)
            with tarfile.open(file) as tarball:
                manifest = tarball.extractfile("package/package.json")
                assert manifest
                package = json.load(manifest) | {"dist": {"tarball": f"http://{self.headers['host']}/{file.name}"}}
            version = package["version"]
            listing = {"name": name, "dist-tags": {"latest": version}, "versions": {version: package}}
            body = json.dumps(listing).encode()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: object) -> None:
        pass


def check_archive(version: str) -> None:
    listed = dict(line.split()[::-1] for line in (FILES / "SHA256SUMS").read_text().splitlines())
    files = [file for file in FILES.iterdir() if file.name != "SHA256SUMS"]
    assert listed == {file.name: hashlib.sha256(file.read_bytes()).hexdigest() for file in files}
    system = {"linux": "unknown-linux-gnu", "darwin": "apple-darwin"}[sys.platform]
    name = f"fastpaca-{version}-{platform.machine().replace('arm64', 'aarch64')}-{system}"
    run("tar", "-xzf", FILES / f"{name}.tar.gz")
    assert version in run(f"{name}/fastpaca", "--version")


def check_wheel() -> None:
    run(sys.executable, "-m", "venv", "env")
    run("env/bin/pip", "install", "--no-index", "--no-deps", "--find-links", FILES, NAMES["pypi"])
    run("env/bin/pip", "install", NAMES["pypi"], "openai")
    assert REPLY in run("env/bin/python", "-c", README_PYTHON)


def check_client_wheel() -> None:
    run(sys.executable, "-m", "venv", "env")
    run("env/bin/pip", "install", *FILES.glob("*-none-any.whl"))
    code = ["env/bin/python", "-c", "import fastpaca; fastpaca.Fastpaca.embedded()"]
    assert "has only the client" in subprocess.run(code, capture_output=True, text=True).stderr


def check_npm() -> None:
    Path("package.json").write_text('{"type": "module"}')
    install = ["npm", "install", "--no-audit", "--no-update-notifier", "--cache=cache"]
    run(*install, f"openai@{LOCKED['openai']}")
    with ThreadingHTTPServer(("127.0.0.1", 0), Registry) as registry:
        threading.Thread(target=registry.serve_forever, daemon=True).start()
        run(*install, f"--registry=http://127.0.0.1:{registry.server_port}", f"fastpaca@npm:{NAMES['npm']}")
        registry.shutdown()
    assert len(list(Path("node_modules").glob(f"{NAMES['npm']}-server-*"))) == 1
    Path("embedded.js").write_text(EMBEDDED_TYPESCRIPT)
    run("node", "embedded.js")
    Path("readme.js").write_text(README_TYPESCRIPT)
    last_event = run("node", "--input-type=module", "--eval", AROUND_README).splitlines()[-1]
    assert json.loads(last_event)["role"] == "assistant" and REPLY in last_event, last_event


def main() -> None:
    sys.path.append(str(ROOT / "tests/strict"))
    with import_module("manual").manual_model() as model:
        for provider in "ANTHROPIC", "OPENAI":
            os.environ.update({f"{provider}_BASE_URL": model.url, f"{provider}_API_KEY": "none"})
        with step("checksums and archive"):
            check_archive(run(ROOT / ".ci/release/version").strip())
        with step("wheel"):
            check_wheel()
        with step("wheel without a server"):
            check_client_wheel()
        with step("npm"):
            check_npm()


if __name__ == "__main__":
    main()
