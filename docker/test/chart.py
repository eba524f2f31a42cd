"""Tests the Helm chart: `chart.py SERVER` lints and renders it, installs it, and runs the rendered settings.

All runs on loopback. The API server is real, but nothing runs its pods. So the test starts the nodes itself, and
replaces what Kubernetes would provide: pod names, volumes and DNS.
"""

import base64
import json
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped, unused-ignore]

DOCKER = Path(__file__).resolve().parent.parent
CHART = DOCKER / "helm/fastpaca"
SECRETS = {"FASTPACA_API_KEY": "key-of-the-chart-test", "FASTPACA_CLUSTER_SECRET": "secret-of-the-chart-test"}
OFFLINE = "--kube-version=1.30.0"
# Values that remove a default, or that add to a list which the chart fills too.
CHANGES: dict[str, Any] = {
    "resources": {"limits": {"cpu": None}},
    "filesSecret": "certificates",
    "podSpec": {
        "securityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None},
        "volumes": [{"name": "scratch", "emptyDir": {}}],
        "containers": [{"name": "sidecar", "image": "example/sidecar:1"}],
    },
}
Objects = dict[str, Any]


def helm(*arguments: str, chart: Path = CHART, **values: Any) -> subprocess.CompletedProcess[str]:
    """Runs Helm with these values for our chart, which may be a subchart of `chart`."""
    values = {"secrets": SECRETS} | values
    text = json.dumps(values if chart == CHART else {"fastpaca": values})
    return subprocess.run(["helm", *arguments, str(chart), "--values=-"], input=text, capture_output=True, text=True)


@contextmanager
def parent_chart() -> Iterator[Path]:
    """A chart that has ours as a subchart, and names its own Service after the release."""
    with tempfile.TemporaryDirectory() as directory:
        parent = Path(directory)
        shutil.copytree(CHART, parent / "charts/fastpaca")
        (parent / "Chart.yaml").write_text("{apiVersion: v2, name: app, version: 1.0.0}")
        (parent / "templates").mkdir()
        service = {"metadata": {"name": "{{ .Release.Name }}"}, "spec": {"ports": [{"port": 80}]}}
        (parent / "templates/app.yaml").write_text(yaml.dump({"apiVersion": "v1", "kind": "Service"} | service))
        yield parent


def parse(text: str) -> Objects:
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in yaml.safe_load_all(text) if each}


def render(release: str = "chat", **values: Any) -> Objects:
    result = helm("template", OFFLINE, release, **values)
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
        lint = helm("lint", OFFLINE, "--strict", **each)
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


def check_changes(spec: Any) -> None:
    assert [each["name"] for each in spec["containers"]] == ["fastpaca", "sidecar"]
    assert [each["name"] for each in spec["volumes"]] == ["scratch", "files"]
    assert spec["containers"][0]["resources"]["limits"] == {"memory": "3584Mi"}
    assert sorted(spec["securityContext"]) == ["fsGroupChangePolicy", "runAsNonRoot", "seccompProfile"]


def values_remove_defaults_and_extend_lists(parent: Path) -> None:
    check_changes(pod(render(**CHANGES)))
    check_changes(pod(render(chart=parent, **CHANGES), "chat-fastpaca"))


def a_subchart_has_names_of_its_own(parent: Path) -> None:
    values: dict[str, Any] = {"monitoring": {"podMonitor": True, "alerts": True, "dashboard": True}}
    objects = render(chart=parent, **values)
    assert objects.pop("Service/chat")["spec"]["ports"] == [{"port": 80}]
    assert objects == render("chat-fastpaca", **values)
    assert render(fullnameOverride="store", **values) == render("store", **values)


def mistakes_are_rejected() -> None:
    mistakes: dict[str, dict[str, Any]] = {
        "secrets.FASTPACA_API_KEY": {"secrets": {}},
        "not both": {"existingSecret": "mine"},
        "replicas": {"replicas": 2},
        "replicaCount": {"replicaCount": 5},
        "at most 52": {"fullnameOverride": "a" * 53},
    }
    for message, values in mistakes.items():
        result = helm("template", OFFLINE, "chat", **values)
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


@contextmanager
def api_server() -> Iterator[str]:
    """Starts etcd and kube-apiserver. Yields the option with which Helm and kubectl use them."""
    with ExitStack() as stack:
        files = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        store = free_address()
        peers = free_address()
        address = free_address()
        subprocess.run(["openssl", "genrsa", "-out", files / "key", "2048"], check=True, capture_output=True)
        (files / "tokens").write_text("token-of-the-chart-test,admin,1,system:masters")
        etcd = f"""etcd --data-dir={files}/etcd --listen-client-urls=http://{store} --listen-peer-urls=http://{peers}
            --advertise-client-urls=http://{store}"""
        server = f"""kube-apiserver --etcd-servers=http://{store} --cert-dir={files} --token-auth-file={files}/tokens
            --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={address.split(":")[1]}
            --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/24 --service-account-issuer=test
            --service-account-key-file={files}/key --service-account-signing-key-file={files}/key"""
        log = stack.enter_context((files / "log").open("w"))
        for command in (etcd, server):
            stack.callback(stack.enter_context(subprocess.Popen(command.split(), stderr=log)).kill)
        cluster = {"server": f"https://{address}", "certificate-authority": str(files / "apiserver.crt")}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": "token-of-the-chart-test"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (files / "config").touch(0o600)
        (files / "config").write_text(json.dumps(config))
        option = f"--kubeconfig={files}/config"
        deadline = time.monotonic() + 300
        while subprocess.run(["kubectl", option, "get", "--raw=/readyz"], capture_output=True).returncode != 0:
            assert time.monotonic() < deadline, (files / "log").read_text()
            time.sleep(1)
        yield option


def an_api_server_accepts_it(parent: Path, cluster: str) -> None:
    def install(release: str, **values: Any) -> subprocess.CompletedProcess[str]:
        return helm("upgrade", "--install", cluster, release, **values)

    def get(name: str) -> Any:
        return json.loads(subprocess.check_output(["kubectl", cluster, "get", name, "--output=json"]))

    for release, chart, name in (("alone", CHART, "alone"), ("app", parent, "app-fastpaca")):
        for values in ({}, CHANGES):
            result = install(release, chart=chart, **values)
            assert result.returncode == 0, result.stderr
        check_changes(get(f"statefulset/{name}")["spec"]["template"]["spec"])
        assert get(f"service/{name}")["spec"]["selector"] == {"app": name}
    assert get("service/app")["spec"]["ports"][0]["port"] == 80

    # The nodes of this release are named after it, as those of a subchart used to be.
    assert "set fastpaca.fullnameOverride" in install("alone", chart=parent).stderr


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
    with parent_chart() as app:
        values_remove_defaults_and_extend_lists(app)
        a_subchart_has_names_of_its_own(app)
        if all(map(shutil.which, ("etcd", "kube-apiserver", "kubectl"))):
            with api_server() as kubeconfig:
                an_api_server_accepts_it(app, kubeconfig)
        else:
            print("The chart was not installed, because etcd, kube-apiserver or kubectl is missing.")
    rendered_settings_form_a_cluster(sys.argv[1])
    print("The chart passed.")
