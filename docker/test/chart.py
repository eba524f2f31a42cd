"""Tests the Helm chart: `chart.py SERVER` lints and renders it, installs it, and runs the rendered settings.

All runs on loopback. The API server is real, but nothing runs its pods. So the test starts the nodes itself, and
replaces what Kubernetes would provide: pod names, volumes and DNS.
"""

import base64
import json
import re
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
ZONE_LABEL = "topology.kubernetes.io/zone"
PROBES = ("startupProbe", "readinessProbe", "livenessProbe")
# Values that remove a default, or that add to a list which the chart fills too.
CHANGES: dict[str, Any] = {
    "resources": {"limits": {"cpu": None}},
    "filesSecret": "certificates",
    "zoneSpread": "required",
    "zoneLabel": "example.org/zone",
    "backups": {"destination": "/backups", "existingClaim": "nfs"},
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


def runner_pod(objects: Objects) -> Any:
    return objects["Deployment/chat-backups"]["spec"]["template"]["spec"]


def settings(objects: Objects) -> dict[str, str]:
    return {each["name"]: each["value"] for each in pod(objects)["containers"][0]["env"] if "value" in each}


def defaults_are_the_plain_manifests() -> None:
    plain = parse((DOCKER / "kubernetes/fastpaca.yaml").read_text())
    del plain["Secret/fastpaca"]
    container = pod(plain, "fastpaca")["containers"][0]
    container["env"].sort(key=lambda each: each["name"])
    container["ports"][0]["name"] = "http"
    assert render("fastpaca", secrets={}, existingSecret="fastpaca") == plain

    plain |= parse((DOCKER / "kubernetes/backups.yaml").read_text())
    backups = {"destination": "s3://BUCKET/PREFIX", "existingSecret": "fastpaca-backups", "every": "", "keep": ""}
    assert render("fastpaca", secrets={}, existingSecret="fastpaca", backups=backups) == plain


def write_plan(server: str, directory: str, *options: str) -> Path:
    """Writes the files of a plan, and returns the path of its manifests."""
    subprocess.run([server, "advise", "plan", "--write", directory, *options], check=True, capture_output=True)
    return Path(directory, "kubernetes.yaml")


def zones_are_set_only_on_request(server: str) -> None:
    # After --reuse-values from an older chart, the newer values are missing.
    for objects in (render(), render(zoneSpread=None, zoneLabel=None, backups=None)):
        assert pod(objects)["topologySpreadConstraints"][0]["whenUnsatisfiable"] == "ScheduleAnyway"
        assert "FASTPACA_ZONE" not in json.dumps(objects)

    result = helm("template", "--kube-version=1.35.0", "fastpaca", zoneSpread="required", zoneLabel=ZONE_LABEL)
    rendered = pod(parse(result.stdout), "fastpaca")
    with tempfile.TemporaryDirectory() as directory:
        planned = pod(parse(write_plan(server, directory, "--zones").read_text()), "fastpaca")
    assert rendered["topologySpreadConstraints"] == planned["topologySpreadConstraints"]
    assert rendered["containers"][0]["env"] == sorted(planned["containers"][0]["env"], key=lambda each: each["name"])


def the_runner_follows_the_nodes() -> None:
    key = {"secretKeyRef": {"name": "backup-key", "key": "secret"}}
    objects = render(
        image="example/server:1",
        settings={"FASTPACA_TLS_CERT": "/etc/fastpaca/tls.crt", "FASTPACA_TLS_CA": "/etc/fastpaca/ca.crt"},
        filesSecret="certificates",
        podSpec=CHANGES["podSpec"] | {"imagePullSecrets": [{"name": "registry"}]},
        monitoring={"podMonitor": True},
        backups={
            "destination": "gs://chats",
            "keep": "30d",
            "env": {"FASTPACA_API_KEY": key},
            "podSpec": {"serviceAccountName": "backups"},
        },
    )
    spec = runner_pod(objects)
    [container] = spec["containers"]
    env = {each["name"]: each.get("value") or each["valueFrom"] for each in container["env"]}
    assert container["image"] == "example/server:1" and "envFrom" not in container
    assert container["args"][-3:] == ["gs://chats", "--every=5m", "--keep=30d"]
    assert env["FASTPACA_URL"] == "https://chat-nodes:4000" and env["FASTPACA_API_KEY"] == key
    assert env["FASTPACA_TLS_CA"] == "/etc/fastpaca/ca.crt"
    assert spec["volumes"][1]["secret"]["items"] == [{"key": "ca.crt", "path": "ca.crt"}]
    assert spec["securityContext"] == pod(objects)["securityContext"]
    assert spec["imagePullSecrets"] == [{"name": "registry"}] and spec["serviceAccountName"] == "backups"
    monitor = objects["PodMonitor/chat-backups"]["spec"]
    assert monitor["selector"] == objects["Deployment/chat-backups"]["spec"]["selector"]
    watched = render(backups={"destination": "s3://chats"}, monitoring={"podMonitor": True, "alerts": True})
    [never_started] = watched["PrometheusRule/chat"]["spec"]["groups"][1]["rules"]
    assert 'job="fastpaca-backups"' in never_started["expr"] and 'cluster="chat"' in never_started["expr"]
    assert monitor["podMetricsEndpoints"][0]["port"] == container["ports"][0]["name"]


def retention_runs_only_on_request() -> None:
    assert "CronJob/chat-expire" not in render()
    job = render(retention={"after": "90d", "exceptMetadata": ["pinned=true"]})["CronJob/chat-expire"]
    [container] = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    assert container["args"] == ["expire", "--after=90d", "--grace=7d", "--except-metadata=pinned=true"]
    assert {"name": "FASTPACA_URL", "value": "http://chat:4000"} in container["env"]
    assert job["spec"]["concurrencyPolicy"] == "Replace"
    for after, alerts in (("", False), ("90d", True)):
        rules = render(retention={"after": after}, monitoring={"alerts": True})["PrometheusRule/chat"]
        expressions = [rule["expr"] for group in rules["spec"]["groups"] for rule in group["rules"]]
        assert any('cronjob="chat-expire"' in expression for expression in expressions) == alerts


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
    assert nodes.count('"scheme": "HTTPS"') == len(PROBES)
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
        "from version 1.35": {"zoneLabel": ZONE_LABEL},
        "backups.existingClaim": {"backups": {"destination": "/backups"}},
        "destination": {"backups": {"destination": "my-bucket"}},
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


def upgrades_that_would_stop_the_cluster_are_checked(cluster: str) -> None:
    def upgrade(*options: str, **values: Any) -> subprocess.CompletedProcess[str]:
        return helm("upgrade", "--install", cluster, *options, "safe", **values)

    def hook(**values: Any) -> Any:
        """The pod that an upgrade to these values would run first, if any."""
        result = upgrade("--dry-run=server", "--output=json", **values)
        assert result.returncode == 0, result.stderr
        jobs = [yaml.safe_load(each["manifest"]) for each in json.loads(result.stdout).get("hooks", [])]
        return jobs[0]["spec"]["template"]["spec"] if jobs else None

    assert upgrade(replicas=1, checkBeforeUpgrade=True).returncode == 0
    assert hook(checkBeforeUpgrade=True) is None, "A single node can grow."
    assert upgrade(filesSecret="certificates").returncode == 0
    assert hook() is None
    [container] = hook(checkBeforeUpgrade=True, image="fastpaca:next", secrets={}, existingSecret="next")["containers"]
    assert container["image"] == "fastpaca:next" and container["envFrom"] == [{"secretRef": {"name": "safe"}}]
    assert [each["name"] for each in container["volumeMounts"]] == ["files"]

    tls = {"FASTPACA_TLS_CERT": "/etc/fastpaca/tls.crt"}
    assert "kubectl delete statefulset safe" in upgrade(settings=tls).stderr
    subprocess.run(["kubectl", cluster, "delete", "statefulset/safe"], check=True, capture_output=True)
    assert upgrade(settings=tls, checkBeforeUpgrade=True).returncode == 0
    assert "kubectl delete statefulset safe" in upgrade().stderr


def advised_scaling_outlasts_an_upgrade(server: str, cluster: str) -> None:
    """Grows one node to three and enlarges their disks with the advised commands, then upgrades as the manual says."""

    def run(command: str) -> bytes:
        return subprocess.check_output([*command.replace("CHART", str(CHART)).split(), cluster], cwd=directory)

    def follow(rule: str, way: str) -> None:
        [advice] = json.loads(subprocess.check_output([server, "advise", "explain", rule, "--format=json"]))
        # The other commands need running pods.
        for command in re.findall("`((?:helm|kubectl apply|kubectl delete) .*?)`", " ".join(advice["steps"][way])):
            if "--cascade=orphan" in command:
                # No garbage collector runs here, which would orphan the pods and then remove the finalizer.
                run(f"{command} --wait=false")
                run('kubectl patch statefulset fastpaca --patch={"metadata":{"finalizers":null}}')
            else:
                run(command)

    def check_upgraded() -> None:
        nodes = json.loads(run("kubectl get statefulset/fastpaca --output=json"))["spec"]
        spec = nodes["template"]["spec"]
        assert nodes["replicas"] == 3 and spec["containers"][0]["image"] == "fastpaca:next"
        assert nodes["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"] == "160G"
        assert "podAntiAffinity" in spec["affinity"]
        run("kubectl get poddisruptionbudget/fastpaca")

    def edit(file: Path, old: str, new: str) -> None:
        file.write_text(file.read_text().replace(old, new))

    def scale(file: Path, way: str) -> None:
        edit(file, "replicas: 1", "replicas: 3")
        follow("scaling.three_nodes", way)
        edit(file, "40G", "160G")
        follow("scaling.disk", way)

    with tempfile.TemporaryDirectory() as directory:
        manifests = write_plan(server, directory, "--nodes=1", "--backups=s3://chats")
        run("kubectl apply -f kubernetes.yaml -f kubernetes-backups.yaml")
        scale(manifests, "kubernetes")
        edit(manifests, "fastpaca:latest", "fastpaca:next")
        run("kubectl apply -f kubernetes.yaml")
        check_upgraded()
        run("kubectl delete -f kubernetes.yaml")

        values = Path(directory, "values.yaml")
        values.write_text(yaml.dump({"secrets": SECRETS, "replicas": 1, "storage": {"size": "40G"}}))
        run("helm install fastpaca CHART --values values.yaml")
        scale(values, "helm")
        run("helm upgrade fastpaca CHART --reset-then-reuse-values --set image=fastpaca:next")
        check_upgraded()


def rendered_runner_takes_a_backup(server: str, node: str) -> None:
    with ExitStack() as stack:
        destination = stack.enter_context(tempfile.TemporaryDirectory())
        objects = render(backups={"destination": destination, "existingClaim": "nfs"})
        [container] = runner_pod(objects)["containers"]
        probe = container["livenessProbe"]["httpGet"]
        address = free_address()
        arguments = [each.replace(f"[::]:{probe['port']}", address) for each in container["args"]]
        key = container["env"][0]["valueFrom"]["secretKeyRef"]
        env = {
            "FASTPACA_API_KEY": base64.b64decode(objects[f"Secret/{key['name']}"]["data"][key["key"]]).decode(),
            "FASTPACA_URL": node,
            "TMPDIR": stack.enter_context(tempfile.TemporaryDirectory()),
        }
        assert list(env) == [each["name"] for each in container["env"]]
        stack.callback(stack.enter_context(subprocess.Popen([server, *arguments], env=env)).kill)
        wait_for(address, probe["path"])
        deadline = time.monotonic() + 90
        while not re.search(rb"\nfastpaca_backup_newest_timestamp_seconds [1-9]", request(address, "/metrics")):
            assert time.monotonic() < deadline, "The runner has stored no backup."
            time.sleep(0.2)
        metrics = request(address, "/metrics").decode()
        for name in re.findall(r"fastpaca_backup_\w+", (DOCKER / "prometheus/alerts.yml").read_text()):
            assert f"\n{name} " in metrics, f"An alert needs {name}."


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
            for probe in PROBES:
                wait_for(address, container[probe]["httpGet"]["path"])
        command = [server, "append", "chart", "Hello", "--create", "--url", addresses[0]]
        subprocess.run(command, env=SECRETS, check=True)
        for address in addresses:
            assert b"Hello" in request(address, "/v1/conversations/chart/events")
        rendered_runner_takes_a_backup(server, addresses[0])


if __name__ == "__main__":
    defaults_are_the_plain_manifests()
    values_take_effect()
    zones_are_set_only_on_request(sys.argv[1])
    the_runner_follows_the_nodes()
    retention_runs_only_on_request()
    mistakes_are_rejected()
    with parent_chart() as app:
        values_remove_defaults_and_extend_lists(app)
        a_subchart_has_names_of_its_own(app)
        if all(map(shutil.which, ("etcd", "kube-apiserver", "kubectl"))):
            with api_server() as kubeconfig:
                an_api_server_accepts_it(app, kubeconfig)
                upgrades_that_would_stop_the_cluster_are_checked(kubeconfig)
                advised_scaling_outlasts_an_upgrade(sys.argv[1], kubeconfig)
        else:
            print("The chart was not installed, because etcd, kube-apiserver or kubectl is missing.")
    rendered_settings_form_a_cluster(sys.argv[1])
    print("The chart passed.")
