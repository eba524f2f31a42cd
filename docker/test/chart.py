"""Tests the Helm chart without Kubernetes: `chart.py SERVER` lints and renders it, and runs the rendered settings.

The nodes run on loopback. The test replaces what Kubernetes would provide: pod names, volumes and DNS.
"""

import base64
import json
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped, unused-ignore]

DOCKER = Path(__file__).resolve().parent.parent
CHART = DOCKER / "helm/fastpaca"
SECRETS = {"FASTPACA_API_KEY": "key-of-the-chart-test", "FASTPACA_CLUSTER_SECRET": "secret-of-the-chart-test"}
Objects = dict[str, Any]


def helm(*arguments: str, **values: Any) -> subprocess.CompletedProcess[str]:
    command = ["helm", *arguments, str(CHART), "--kube-version=1.30.0", "--values=-"]
    return subprocess.run(command, input=json.dumps({"secrets": SECRETS} | values), capture_output=True, text=True)


def parse(text: str) -> Objects:
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in yaml.safe_load_all(text) if each}


def render(release: str = "chat", **values: Any) -> Objects:
    result = helm("template", release, **values)
    assert result.returncode == 0, result.stderr
    return parse(result.stdout)


def pod(objects: Objects, release: str = "chat") -> Any:
    return objects[f"StatefulSet/{release}"]["spec"]["template"]["spec"]


def settings(objects: Objects) -> dict[str, str]:
    return {each["name"]: each["value"] for each in pod(objects)["containers"][0]["env"] if "value" in each}


def defaults_are_the_plain_manifests() -> None:
    plain = parse((DOCKER / "kubernetes/fastpaca.yaml").read_text())
    del plain["Secret/fastpaca"]
    container = pod(plain, "fastpaca")["containers"][0]
    container["env"].sort(key=lambda each: each["name"])
    container["ports"][0]["name"] = "http"
    assert render("fastpaca", secrets={}, existingSecret="fastpaca") == plain


def values_take_effect() -> None:
    values: dict[str, Any] = {
        "image": "example/server:1",
        "replicas": 7,
        "settings": {"FASTPACA_ERASE_WITHIN_MS": 86400000, "FASTPACA_MIGRATE": False, "FASTPACA_TLS_CERT": "tls.crt"},
        "filesSecret": "certificates",
        "resources": {"limits": {"memory": "8Gi"}},
        "storage": {"size": "1Ti", "className": "fast"},
        "antiAffinity": "preferred",
        "podSpec": {"nodeSelector": {"disk": "ssd"}},
        "monitoring": {"podMonitor": True, "alerts": True, "dashboard": True},
    }
    for each in ({}, values):
        lint = helm("lint", "--strict", **each)
        assert lint.returncode == 0, lint.stdout
    objects = render(**values)
    expected = {"ERASE_WITHIN_MS": "86400000", "MIGRATE": "false", "CLUSTER_SIZE": "4"}
    assert {name: settings(objects)[f"FASTPACA_{name}"] for name in expected} == expected
    nodes = json.dumps(objects["StatefulSet/chat"])
    for text in ("example/server:1", "certificates", "8Gi", "1Ti", '"fast"', "preferredDuring", "ssd", "HTTPS"):
        assert text in nodes, text
    assert '"app": "fastpaca"' not in json.dumps(objects)
    assert objects["PodMonitor/chat"]["spec"]["podMetricsEndpoints"][0]["scheme"] == "https"
    assert objects["PrometheusRule/chat"]["spec"] == yaml.safe_load((DOCKER / "prometheus/alerts.yml").read_text())
    assert json.loads(objects["ConfigMap/chat-dashboard"]["data"]["fastpaca.json"])["panels"]

    single = render(replicas=1)
    assert "FASTPACA_CLUSTER_SEED" not in settings(single) and "PodDisruptionBudget/chat" not in single


def mistakes_are_rejected() -> None:
    mistakes: dict[str, dict[str, Any]] = {
        "secrets.FASTPACA_API_KEY": {"secrets": {}},
        "not both": {"existingSecret": "mine"},
        "replicas": {"replicas": 2},
        "replicaCount": {"replicaCount": 5},
    }
    for message, values in mistakes.items():
        result = helm("template", "chat", **values)
        assert result.returncode != 0 and message in result.stderr, result.stderr


def request(address: str, path: str) -> bytes:
    headers = {"Authorization": f"Bearer {SECRETS['FASTPACA_API_KEY']}"}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(f"http://{address}{path}", headers=headers), timeout=10) as response:
        return bytes(response.read())


def wait_for(address: str, path: str) -> bytes:
    deadline = time.monotonic() + 90
    while True:
        try:
            return request(address, path)
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def rendered_settings_form_a_cluster(server: str) -> None:
    objects = render()
    container = pod(objects)["containers"][0]
    secret = objects[f"Secret/{container['envFrom'][0]['secretRef']['name']}"]
    env = {name: base64.b64decode(value).decode() for name, value in secret["data"].items()} | settings(objects)
    service, port = env["FASTPACA_CLUSTER_SEED"].split(":")
    assert objects[f"Service/{service}"]["spec"]["clusterIP"] == "None"
    assert int(port) == container["ports"][0]["containerPort"]

    addresses = [free_address() for _ in range(objects["StatefulSet/chat"]["spec"]["replicas"])]
    with ExitStack() as stack:
        for number, address in enumerate(addresses):
            provided = {
                "FASTPACA_NODE_NAME": f"chat-{number}",
                "FASTPACA_DATA_DIR": stack.enter_context(tempfile.TemporaryDirectory()),
                "FASTPACA_LISTEN": address,
                "FASTPACA_CLUSTER_SEED": ",".join(addresses),
            }
            node = stack.enter_context(subprocess.Popen([server], env=env | provided))
            stack.callback(node.kill)
        for address in addresses:
            for probe in ("readinessProbe", "livenessProbe"):
                wait_for(address, container[probe]["httpGet"]["path"])
        command = [server, "append", "chart", "Hello", "--create", "--url", addresses[0]]
        subprocess.run(command, env=SECRETS, check=True)
        for address in addresses:
            assert b"Hello" in request(address, "/v1/conversations/chart/events")


if __name__ == "__main__":
    defaults_are_the_plain_manifests()
    values_take_effect()
    mistakes_are_rejected()
    rendered_settings_form_a_cluster(sys.argv[1])
    print("The chart passed.")
