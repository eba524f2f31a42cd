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
# The README's example needs only this much of OpenAI's SDK.
OPENAI = """export default class {
  responses = {
    create: async (request) =>
      (await fetch(process.env.OPENAI_BASE_URL, { method: "POST", body: JSON.stringify(request) })).json(),
  };
}"""


def run(*command: str | Path) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def example(page: str, language: str, containing: str) -> str:
    blocks: list[str] = re.findall(rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    return next(block for block in blocks if containing in block)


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
            [file] = FILES.glob(name.lstrip("@").replace("/", "-") + "-[0-9]*.tgz")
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
    run("env/bin/pip", "install", "--no-index", "--no-deps", "--find-links", FILES, "fastpaca")
    run("env/bin/pip", "install", "fastpaca", "anthropic")
    assert run("env/bin/python", "-c", example("README.md", "python", "embedded")) == "Everything is in stock.\n"


def check_client_wheel() -> None:
    run(sys.executable, "-m", "venv", "env")
    run("env/bin/pip", "install", *FILES.glob("*-none-any.whl"))
    code = ["env/bin/python", "-c", "import fastpaca; fastpaca.Fastpaca.embedded()"]
    assert "has only the client" in subprocess.run(code, capture_output=True, text=True).stderr


def check_npm() -> None:
    with ThreadingHTTPServer(("127.0.0.1", 0), Registry) as registry:
        threading.Thread(target=registry.serve_forever, daemon=True).start()
        Path("package.json").write_text('{"type": "module"}')
        url = f"http://127.0.0.1:{registry.server_port}"
        run("npm", "install", "--no-audit", "--no-update-notifier", "--cache=cache", f"--registry={url}", "fastpaca")
        registry.shutdown()
    assert len(list(Path("node_modules/@fastpaca").iterdir())) == 1
    Path("node_modules/openai").mkdir()
    Path("node_modules/openai/package.json").write_text('{"type": "module", "exports": "./index.js"}')
    Path("node_modules/openai/index.js").write_text(OPENAI)
    Path("embedded.js").write_text(example("docs/clients/typescript.md", "ts", "fastpaca/embedded"))
    run("node", "embedded.js")
    # The README connects to a server that is already running.
    readme = example("README.md", "ts", "new Fastpaca()").replace("new Fastpaca()", "(await embedded())")
    ending = "console.log((await chat.messages()).length);"
    Path("readme.js").write_text(f'import {{ embedded }} from "fastpaca/embedded";\n{readme}{ending}')
    assert run("node", "readme.js") == "2\n"


def main() -> None:
    sys.path.append(str(ROOT / "clients/python/tests"))
    with import_module("scripted_model").ScriptedModel() as model:
        os.environ.update(ANTHROPIC_BASE_URL=model.url, ANTHROPIC_API_KEY="none", OPENAI_BASE_URL=model.url)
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
