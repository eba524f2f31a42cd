"""Tests the Helm chart on real pods: it disrupts, upgrades, scales and restores a cluster while clients use it.

It needs kubectl, helm and openssl, and a Kubernetes cluster for tests, such as kind or k3s, with:

- four machines that can run pods, and whose internal addresses this program reaches;
- a default storage class with local volumes, so that the pod of a drained machine stays down;
- both images, in a registry or on every machine.

All objects are in a new namespace, which a run that passes deletes. It cordons two machines for a while, but evicts
only its own pods.
"""

import argparse
import base64
import http.client
import json
import secrets
import shlex
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any

CHART = str(Path(__file__).resolve().parent.parent / "helm/fastpaca")
# How long anything that must happen may take, in seconds.
WAIT_MAX = 600
CLIENTS = 4
CLIENT_PAUSE = 0.2
# Each client has this many chats, so that every node leads some of them.
CHATS = 8
BACKUPS = "/backups"


def until(what: str, is_so: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_MAX
    while not is_so():
        assert time.monotonic() < deadline, f"Waited {WAIT_MAX} s in vain until {what}."
        time.sleep(2)


def output_of(result: subprocess.CompletedProcess[str]) -> str:
    assert result.returncode == 0, f"{shlex.join(result.args)}: {result.stderr}"
    return result.stdout


class Release:
    """The chart in a namespace of the same name. The name is random, so no label selects the pods of others."""

    def __init__(self, context: str, image: str) -> None:
        self.name = f"fastpaca-test-{secrets.token_hex(3)}"
        self.runner = f"deploy/{self.name}-backups"
        self.key = secrets.token_hex(32)
        self.values: dict[str, Any] = {
            "image": image,
            "replicas": 3,
            "checkBeforeUpgrade": True,
            "secrets": {"FASTPACA_API_KEY": self.key, "FASTPACA_CLUSTER_SECRET": secrets.token_hex(32)},
            "storage": {"size": "5G"},
            "backups": {"destination": BACKUPS, "existingClaim": "backups", "every": "20s", "scratchSize": "1G"},
        }
        self._context = context

    def try_kubectl(self, *arguments: str, given: str = "") -> subprocess.CompletedProcess[str]:
        command = ["kubectl", f"--context={self._context}", f"--namespace={self.name}", *arguments]
        return subprocess.run(command, input=given, capture_output=True, text=True)

    def kubectl(self, *arguments: str) -> str:
        return output_of(self.try_kubectl(*arguments))

    def get(self, *what: str) -> Any:
        return json.loads(self.kubectl("get", *what, "--output=json"))

    def create(self, kind: str, name: str, **fields: object) -> None:
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}} | fields
        output_of(self.try_kubectl("create", "--filename=-", given=json.dumps(manifest)))

    def fastpaca(self, pod: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self.try_kubectl("exec", pod, "--", "fastpaca", *arguments)

    def helm(self, *arguments: str, given: str = "") -> subprocess.CompletedProcess[str]:
        command = ["helm", f"--kube-context={self._context}", f"--namespace={self.name}", *arguments]
        return subprocess.run(command, input=given, capture_output=True, text=True)

    def try_upgrade(self, **changes: object) -> subprocess.CompletedProcess[str]:
        return self.helm(
            "upgrade", "--install", self.name, CHART, "--values=-", given=json.dumps(self.values | changes)
        )

    def upgrade(self, **changes: object) -> None:
        self.values |= changes
        output_of(self.try_upgrade())
        self.await_pods()

    def await_pods(self) -> None:
        """Waits until all nodes have the newest spec and are ready."""

        def are_ready() -> bool:
            nodes = self.get(f"statefulset/{self.name}")
            status, pods = nodes["status"], self.pods()
            is_observed = status.get("observedGeneration") == nodes["metadata"]["generation"]
            is_current = all(is_serving(pod, status.get("updateRevision")) for pod in pods)
            return is_observed and is_current and len(pods) == self.values["replicas"]

        until("all pods are ready", are_ready)
        assert not (crashed := self.crashed_pods()), f"The containers of {crashed} have crashed or were killed."

    def stall(self, **changes: object) -> None:
        """Upgrades with a setting that no version knows, and waits until the first restarted pod has crashed."""
        self.values |= changes
        output_of(self.try_upgrade(settings={"FASTPACA_MISSPELLED": 1}))
        until("a pod has crashed", self.crashed_pods)

    def crashed_pods(self) -> list[str]:
        return [
            pod["metadata"]["name"]
            for pod in self.pods()
            if any(each["restartCount"] for each in pod["status"].get("containerStatuses", []))
        ]

    def pods(self) -> Any:
        return self.get("pods", f"--selector=app={self.name}")["items"]

    def pod(self, number: int) -> str:
        return f"{self.name}-{number}"

    def runner_pod(self) -> Any:
        [pod] = self.get("pods", f"--selector=app={self.name}-backups")["items"]
        return pod

    def machine_of(self, number: int) -> str:
        return str(self.get("pod", self.pod(number))["spec"]["nodeName"])

    def await_groups(self, *groups: int) -> None:
        """Waits until the nodes host this many groups each, and none is moving."""

        def has_settled() -> bool:
            status = json.loads(output_of(self.fastpaca(self.pod(1), "cluster", "status", "--json")))
            return status["moving"] == 0 and tuple(node["groups"] for node in status["nodes"]) == groups

        until(f"the nodes have {groups} groups", has_settled)

    def await_backup(self) -> None:
        """Waits for a backup that begins after this call. The next one may have begun already."""

        def newest() -> int:
            listed = self.fastpaca(self.runner, "backups", "list", BACKUPS, "--json")
            lines = listed.stdout.splitlines() if listed.returncode == 0 else []
            return max((int(json.loads(line)["number"]) for line in lines), default=0)

        until("the destination has a backup", newest)
        goal = newest() + 2
        until(f"backup {goal} is stored", lambda: newest() >= goal)


def is_serving(pod: Any, revision: str | None) -> bool:
    is_ready = any(each["type"] == "Ready" and each["status"] == "True" for each in pod["status"].get("conditions", []))
    metadata = pod["metadata"]
    return (
        is_ready and metadata["labels"]["controller-revision-hash"] == revision and "deletionTimestamp" not in metadata
    )


class Load:
    """Clients that append and read through a Service. They never retry, so every failure counts."""

    def __init__(self, host: str, port: int, key: str) -> None:
        self.host = host
        self._url = f"http://[{host}]:{port}" if ":" in host else f"http://{host}:{port}"
        self._key = key
        # The seq of each acknowledged append, by its chat and text.
        self._acknowledged: dict[tuple[str, str], int] = {}
        # Appends that may or may not be stored.
        self._in_doubt: set[tuple[str, str]] = set()
        self._numbers = count()

    def request(self, path: str, body: object = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {self._key}", "Content-Type": "application/json"}
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(urllib.request.Request(f"{self._url}/v1/{path}", data, headers), timeout=30) as response:
            return json.load(response)

    @contextmanager
    def running(self, *, may_fail: bool = False) -> Iterator[None]:
        """Runs the clients, and then checks that no request has failed and no append is lost."""
        stop = threading.Event()
        failures: list[str] = []
        before = len(self._acknowledged)
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(self._work, client, stop, failures) for client in range(CLIENTS)]
            try:
                yield
            finally:
                stop.set()
        for client in clients:
            client.result()
        appended = len(self._acknowledged) - before
        print(f"    {appended} appends were acknowledged, and {len(failures)} requests have failed.", flush=True)
        assert appended and (may_fail or not failures), failures[:5]
        self.check()

    def _work(self, client: int, stop: threading.Event, failures: list[str]) -> None:
        while not stop.wait(CLIENT_PAUSE):
            number = next(self._numbers)
            chat, text = f"chat-{client}-{number % CHATS}", f"message {number}"
            body = {"create": {}, "event": {"role": "user", "content": text}}
            try:
                self._in_doubt.add((chat, text))
                seq = self._acknowledged[chat, text] = self.request(f"conversations/{chat}/events", body)["seq"]
                self._in_doubt.remove((chat, text))
                assert self.request(f"conversations/{chat}")["last_seq"] >= seq, f"{chat} lacks event {seq}."
            except (OSError, http.client.HTTPException) as error:
                failures.append(f"{time.strftime('%X')} {chat}: {error}")

    @contextmanager
    def backed_up(self) -> Iterator[None]:
        """Runs the clients during a backup. Afterwards, only the appends from before this call must be stored."""
        before = self._acknowledged.copy()
        with self.running():
            yield
        self._in_doubt |= self._acknowledged.keys() - before.keys()
        self._acknowledged = before

    def check(self) -> None:
        """Checks that each acknowledged append is stored once, under its seq, and that nothing else is."""
        stored = set()
        for chat in {chat for chat, _ in self._acknowledged}:
            page: Any = {"has_more": True, "next_cursor": 0}
            while page["has_more"]:
                page = self.request(f"conversations/{chat}/events?limit=1000&cursor={page['next_cursor']}")
                stored |= {((chat, event["parts"][0]["text"]), event["seq"]) for event in page["events"]}
        differences = [each for each in stored ^ self._acknowledged.items() if each[0] not in self._in_doubt]
        assert not differences, f"{len(differences)} appends are lost or unexpected: {differences[:5]}"
        print(f"    All {len(self._acknowledged)} expected appends are stored.", flush=True)


def step(text: str) -> None:
    print(f"{time.strftime('%X')} {text}", flush=True)


def install(release: Release) -> Load:
    step(f"Install {release.values['image']} in the namespace {release.name}")
    release.create("Namespace", release.name)
    release.kubectl("label", "namespace", release.name, "pod-security.kubernetes.io/enforce=restricted")
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1G"}}}
    release.create("PersistentVolumeClaim", "backups", spec=claim)
    # The chart's own Service cannot be reached from outside the cluster. This one selects the same pods.
    service = {"type": "NodePort", "selector": {"app": release.name}, "ports": [{"port": 4000}]}
    release.create("Service", "load", spec=service)
    release.upgrade()
    release.await_backup()
    port = release.get("service/load")["spec"]["ports"][0]["nodePort"]
    return Load(release.runner_pod()["status"]["hostIP"], port, release.key)


def delete_a_pod(release: Release) -> None:
    step("Delete a pod")
    release.kubectl("delete", "pod", release.pod(1))
    release.await_pods()


def drain_machines(release: Release, image: str) -> None:
    first, second = release.machine_of(0), release.machine_of(1)
    drain = ("drain", f"--pod-selector=app={release.name}")
    try:
        step("Drain a machine")
        release.kubectl(*drain, first, f"--timeout={WAIT_MAX}s")
        running = [release.get("pod", release.pod(number))["metadata"]["uid"] for number in (1, 2)]

        step("Drain a second machine, which the disruption budget must prevent")
        blocked = release.try_kubectl(*drain, second, "--timeout=10s")
        assert blocked.returncode != 0 and "disruption budget" in blocked.stderr, blocked

        step("Upgrade while that pod is down, which the check must prevent")
        assert release.try_upgrade(image=image).returncode != 0
        reason = release.kubectl("logs", f"job/{release.name}-can-stop")
        assert f"{release.pod(0)} is down" in reason, reason
        assert running == [release.get("pod", release.pod(number))["metadata"]["uid"] for number in (1, 2)]
    finally:
        release.kubectl("uncordon", first, second)
    release.await_pods()


def upgrade_and_roll_back(release: Release, image: str) -> None:
    previous = release.values["image"]
    step(f"Upgrade to {image}")
    release.upgrade(image=image)
    release.await_backup()
    step(f"Roll back to {previous} with a setting that it rejects, and then without. That is not checked")
    release.stall(image=previous)
    release.upgrade()
    # A pipeline repeats its upgrade, although this image may lack the check's command.
    release.upgrade()
    assert not release.helm("get", "hooks", release.name).stdout.strip()
    release.await_backup()
    step("Upgrade again, which is checked")
    release.upgrade(image=image)
    assert "can-stop" in release.helm("get", "hooks", release.name).stdout


def undo_a_bad_setting(release: Release) -> None:
    step("Undo a bad setting with an upgrade, while its pod is down")
    release.stall()
    release.upgrade()
    step("Undo it with helm rollback")
    release.stall()
    output_of(release.helm("rollback", release.name))
    release.await_pods()


def replace_a_volume(release: Release) -> None:
    step("Replace a lost volume")
    release.kubectl("delete", "pvc", f"data-{release.pod(0)}", "--wait=false")
    release.kubectl("delete", "pod", release.pod(0))
    remove = ("cluster", "remove", release.pod(0))
    until("the old member is removed", lambda: release.fastpaca(release.pod(1), *remove).returncode == 0)
    release.await_pods()
    release.await_groups(256, 256, 256)


def grow_and_shrink(release: Release) -> None:
    step("Grow to four nodes")
    release.upgrade(replicas=4)
    release.await_groups(192, 192, 192, 192)
    step("Shrink to three")
    output_of(release.fastpaca(release.pod(0), "cluster", "drain", release.pod(3)))
    release.await_groups(256, 256, 256, 0)
    remove = ("cluster", "remove", release.pod(3))
    until("the drained member is removed", lambda: release.fastpaca(release.pod(0), *remove).returncode == 0)
    release.upgrade(replicas=3)
    release.kubectl("delete", "pvc", f"data-{release.pod(3)}")


def lose_all_and_restore(release: Release, load: Load) -> None:
    step("Lose all volumes, and restore")
    with load.backed_up():
        release.await_backup()
    output_of(release.helm("uninstall", release.name, "--wait", "--cascade=foreground"))
    release.kubectl("delete", "pvc", *(f"data-{release.pod(number)}" for number in range(3)))
    release.upgrade()
    until("the runner runs", lambda: release.fastpaca(release.runner, "--version").returncode == 0)
    output_of(release.fastpaca(release.runner, "restore", "--from", BACKUPS))
    output_of(release.fastpaca(release.runner, "backups", "adopt", BACKUPS))
    load.check()
    with load.running():
        release.await_backup()


def cut_off_a_machine(release: Release, load: Load, cut: str, reconnect: str) -> None:
    needed = {load.host, release.runner_pod()["status"]["hostIP"]}
    machine = next(pod["spec"]["nodeName"] for pod in release.pods() if pod["status"]["hostIP"] not in needed)
    step(f"Cut off {machine}, while backups must continue")
    # The Service leads to the lost pod until Kubernetes notices the loss.
    with load.running(may_fail=True):
        subprocess.run([*shlex.split(cut), machine], check=True)
        try:
            release.await_backup()
        finally:
            subprocess.run([*shlex.split(reconnect), machine], check=True)
        release.await_pods()


def turn_tls_on(release: Release) -> None:
    step("Turn TLS on, which needs all nodes to stop")
    with tempfile.TemporaryDirectory() as directory:
        openssl = f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=test
            -keyout tls.key -out tls.crt -addext basicConstraints=critical,CA:FALSE
            -addext subjectAltName=DNS:{release.name},DNS:{release.name}-nodes"""
        subprocess.run(openssl.split(), cwd=directory, check=True, capture_output=True)
        files = {file.name: base64.b64encode(file.read_bytes()).decode() for file in Path(directory).iterdir()}
    release.create("Secret", "certificates", data=files)
    settings = {"FASTPACA_TLS_CERT": "/etc/fastpaca/tls.crt", "FASTPACA_TLS_KEY": "/etc/fastpaca/tls.key"}
    release.values |= {"filesSecret": "certificates", "settings": settings}
    assert "kubectl delete statefulset" in release.try_upgrade().stderr
    release.kubectl("delete", "statefulset", release.name, "--cascade=foreground")
    release.upgrade()
    # Only this second upgrade finds nodes to check.
    release.upgrade()
    output_of(
        release.fastpaca(release.pod(0), "cluster", "can-stop", f"--url=https://{release.name}:4000", "--wait=60")
    )
    release.await_backup()


def run_the_retention_job(release: Release) -> None:
    step("Run the CronJob of the retention period once")
    release.upgrade(retention={"after": "90d"})
    release.kubectl("create", "job", "expire", f"--from=cronjob/{release.name}-expire")
    release.kubectl("wait", "job/expire", "--for=condition=complete", f"--timeout={WAIT_MAX}s")
    assert f"of {CLIENTS * CHATS} conversations" in (log := release.kubectl("logs", "job/expire")), log


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("context", help="the context of kubectl")
    parser.add_argument("image", help="the image to test")
    parser.add_argument("previous", help="the image to upgrade from: the last release, or another tag of the same")
    parser.add_argument("--cut", metavar="COMMAND", help="cuts off the machine that is named next: `docker pause`")
    parser.add_argument("--reconnect", metavar="COMMAND", help="undoes that: `docker unpause`")
    options = parser.parse_args()
    if options.image == options.previous or bool(options.cut) != bool(options.reconnect):
        parser.error("the images must differ, and --cut and --reconnect need each other")

    release = Release(options.context, options.previous)
    try:
        load = install(release)
        with load.running():
            delete_a_pod(release)
            drain_machines(release, options.image)
        with load.running():
            upgrade_and_roll_back(release, options.image)
            undo_a_bad_setting(release)
        with load.running():
            replace_a_volume(release)
            grow_and_shrink(release)
        lose_all_and_restore(release, load)
        if options.cut:
            cut_off_a_machine(release, load, options.cut, options.reconnect)
        else:
            step("No machine is cut off, because --cut is missing")
        turn_tls_on(release)
        run_the_retention_job(release)
    except BaseException:
        print(f"The namespace {release.name} is kept. Delete it when you have looked at it.", file=sys.stderr)
        raise
    release.kubectl("delete", "namespace", release.name)
    step("The pods passed.")


if __name__ == "__main__":
    main()
