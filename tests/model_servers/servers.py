"""Starts real model servers with the scripted model, on loopback. They write only below the given directory."""

import os
import secrets
import shutil
import socket
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).parent
# The name tells Fastpaca how the templates treat reasoning.
MODEL = "qwen3-scripted"
CONTEXT_TOKENS = 4_096
START_SECONDS_MAX = 300


@dataclass
class Server:
    url: str
    key: str = "none"


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def is_ready(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=5):
            return True
    except OSError:
        return False


@contextmanager
def running(command: list[str], directory: Path, health: str, env: dict[str, str]) -> Iterator[None]:
    log = directory / f"{command[0]}.log"
    with log.open("w") as output:
        process = subprocess.Popen(command, cwd=directory, env=env, stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + START_SECONDS_MAX
        while not is_ready(health):
            assert process.poll() is None and time.monotonic() < deadline, log.read_text()
            time.sleep(0.1)
        yield
    finally:
        # If it were killed, Ollama would leave the process of its model behind.
        process.terminate()
        process.wait()


def environment(directory: Path, **variables: str) -> dict[str, str]:
    """Without the user's own, which may have settings of these servers and keys of providers."""
    return {"PATH": os.environ["PATH"], "HOME": str(directory), **variables}


@contextmanager
def llama_cpp(directory: Path) -> Iterator[Server]:
    port = free_port()
    command = ["llama-server", "-m", "model.gguf", "-c", str(CONTEXT_TOKENS), "-np", "1", "--jinja", "-t", "1"]
    command += ["--alias", MODEL, "--offline", "--host", "127.0.0.1", "--port", str(port)]
    # These save CPU time with so small a model.
    command += ["--poll", "0", "--cache-ram", "0"]
    url = f"http://127.0.0.1:{port}"
    with running(command, directory, f"{url}/health", environment(directory, OMP_NUM_THREADS="1")):
        yield Server(url)


@contextmanager
def ollama(directory: Path) -> Iterator[Server]:
    address = f"127.0.0.1:{free_port()}"
    env = environment(directory, OLLAMA_HOST=address, OLLAMA_CONTEXT_LENGTH=str(CONTEXT_TOKENS), OLLAMA_NO_CLOUD="1")
    # Its flash attention takes five times as long for this model.
    env["OLLAMA_FLASH_ATTENTION"] = "0"
    with running(["ollama", "serve"], directory, f"http://{address}/api/version", env):
        shutil.copy(HERE / "Modelfile", directory)
        subprocess.run(["ollama", "create", MODEL], cwd=directory, env=env, check=True, capture_output=True)
        yield Server(f"http://{address}")


@contextmanager
def litellm(directory: Path, ollama: Server) -> Iterator[Server]:
    """The proxy translates all three APIs into Ollama's own."""
    shutil.copy(HERE / "litellm.yaml", directory)
    port = free_port()
    server = Server(f"http://127.0.0.1:{port}", f"sk-{secrets.token_hex(24)}")
    # It would fetch these from the internet.
    lists = ["MODEL_COST_MAP", "ANTHROPIC_BETA_HEADERS", "AUTOROUTER_PRESETS", "BLOG_POSTS", "POLICY_TEMPLATES"]
    local = {f"LITELLM_LOCAL_{name}": "True" for name in lists}
    env = environment(directory, LITELLM_MASTER_KEY=server.key, OLLAMA_API_BASE=ollama.url, **local)
    command = ["litellm", "--config", "litellm.yaml", "--host", "127.0.0.1", "--port", str(port)]
    with running(command, directory, f"{server.url}/health/liveliness", env):
        yield server
