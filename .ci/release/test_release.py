"""What a release checks before its first upload, against registries on loopback, and the pages that it gives them."""

import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote

import install
import pytest

ROOT = Path(__file__).parents[2]
CLIENT = "@mine/chat"
SERVER = "@mine/chat-server-linux-x64"
PROJECT = "pypi/chat/json"


class Registries(ThreadingHTTPServer):
    """npm and PyPI in one. `owners` has the names that are taken, or the status with which their lookup fails."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.owners: dict[str, str | int] = {}
        self.uploads: list[str] = []


class Handler(BaseHTTPRequestHandler):
    server: Registries

    def do_GET(self) -> None:
        name = unquote(self.path[1:])
        owner = self.server.owners.get(name, 404)
        if isinstance(owner, int):
            self.respond(owner, {})
        elif name == PROJECT:
            self.respond(200, {"ownership": {"organization": None, "roles": [{"role": "Owner", "user": owner}]}})
        else:
            package = {"name": name, "maintainers": [{"name": owner, "email": f"{owner}@example.org"}]}
            versions = {"0.0.1": package | {"version": "0.0.1"}}
            self.respond(200, package | {"dist-tags": {"latest": "0.0.1"}, "versions": versions})

    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.server.uploads.append(unquote(self.path[1:]))
        self.respond(200, {})

    def respond(self, status: int, body: object) -> None:
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


@pytest.fixture
def registries() -> Iterator[Registries]:
    with Registries() as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server
        server.shutdown()


def publish(checkout: Path, registries: Registries) -> subprocess.CompletedProcess[str]:
    host = f"127.0.0.1:{registries.server_port}"
    shutil.copytree(ROOT / ".ci/release", checkout / ".ci/release")
    names = f"npm_name={CLIENT} npm_owner=me pypi_name=chat pypi_owner=me pypi_url=http://{host}"
    (checkout / ".ci/release/names").write_text(names)
    (checkout / "Cargo.toml").write_text('version = "1.0.0"\n')
    (checkout / "npmrc").write_text(f"registry=http://{host}\n//{host}/:_authToken=none\nupdate-notifier=false\n")
    (artifacts := checkout / "target/artifacts").mkdir(parents=True)
    for name in CLIENT, SERVER:
        (manifest := checkout / "manifest").write_text(json.dumps({"name": name, "version": "1.0.0"}))
        with tarfile.open(artifacts / f"{name[1:].replace('/', '-')}-1.0.0.tgz", "w:gz") as tarball:
            tarball.add(manifest, "package/package.json")
    env = {"PATH": os.environ["PATH"], "HOME": str(checkout), "npm_config_userconfig": str(checkout / "npmrc")}
    return subprocess.run([checkout / ".ci/release/publish", "npm"], env=env, capture_output=True, text=True)


def test_names_that_are_free_or_ours_are_published_with_the_client_last(tmp_path: Path, registries: Registries) -> None:
    registries.owners = {CLIENT: "me", PROJECT: "me"}
    result = publish(tmp_path, registries)
    assert (result.returncode, registries.uploads) == (0, [SERVER, CLIENT]), result.stderr


@pytest.mark.parametrize(("name", "owner"), [(CLIENT, "meg"), (SERVER, 403), (PROJECT, "meg"), (PROJECT, 403)])
def test_any_other_name_stops_all_uploads(tmp_path: Path, registries: Registries, name: str, owner: str | int) -> None:
    registries.owners = {name: owner}
    result = publish(tmp_path, registries)
    assert (result.returncode, registries.uploads) == (1, [])
    assert str(owner) in result.stderr


@pytest.mark.parametrize("page", ["docs/clients/python.md", "docs/clients/typescript.md"])
def test_a_registrys_page_installs_from_there_and_links_to_the_repository(page: str) -> None:
    url = "https://example.org/chat/blob/v1.0.0"
    command = [sys.executable, ".ci/release/page.py", page, "INSTALL", url]
    text = subprocess.check_output(command, cwd=ROOT, text=True)
    assert "    INSTALL\n" in text
    assert not re.search("not on (npm|PyPI)", text)
    targets = re.findall(r"\]\(([^()#]*)[#)]", re.sub(r"(?s)```.*?```", "", text))
    own = [target.removeprefix(f"{url}/") for target in targets if target.startswith(url)]
    assert own
    assert all(target.startswith("https://") for target in targets)
    assert all((ROOT / path).exists() for path in own)


def test_the_examples_that_a_release_runs_are_still_in_the_manual() -> None:
    assert "chat.complete(" in install.README_PYTHON
    assert "chat.complete(" in install.README_TYPESCRIPT
    assert "await embedded(" in install.EMBEDDED_TYPESCRIPT
