"""Prepares Kubernetes for the chart, and operates the release with helm and kubectl."""

import base64
import contextlib
import json
import os
import secrets
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness import ROOT, run, succeeds

LOGS = Path("/var/log")
BACKUPS = Path("/volumes/backups")
AUTHORITY = Path("/run/ca.crt")
SERVICE = "ringhold.default.svc.cluster.local"
PEERS = "ringhold-peers.default.svc.cluster.local"
PASSWORD = secrets.token_hex(16)
TIMEOUT_SECONDS = 420


def wait_until(what: str, is_done: Callable[[], object]) -> None:
    """Polls slowly, because each poll starts a large program."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not is_done():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(1)


def create(kind: str, name: str, **fields: object) -> None:
    manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}
    run("kubectl", "create", "--validate=false", "--filename=-", input=json.dumps(manifest))


def create_volume(name: str, mode: str) -> None:
    path = Path("/volumes", name)
    path.mkdir()
    machine = {"key": "kubernetes.io/hostname", "operator": "Exists"}
    spec = {
        "capacity": {"storage": "2Gi"},
        "accessModes": [mode],
        "local": {"path": str(path)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [machine]}]}},
    }
    create("PersistentVolume", name, spec=spec)


def create_tls_secret() -> None:
    """Like `kubectl create secret tls`, this leaves out the authority."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    run(*f"{request} -subj /CN=authority -keyout /run/ca.key -out {AUTHORITY}".split())
    issued = (
        f"{request} -subj /CN=ringhold -keyout /run/tls.key -out /run/tls.crt -CA {AUTHORITY} "
        "-CAkey /run/ca.key -addext basicConstraints=CA:FALSE "
        f"-addext subjectAltName=DNS:{SERVICE},DNS:*.{PEERS}"
    )
    run(*issued.split())
    files = {name: Path("/run", name) for name in ("tls.key", "tls.crt")}
    data = {name: base64.b64encode(path.read_bytes()).decode() for name, path in files.items()}
    create("Secret", "tls", data=data)


def prepare() -> None:
    """Waits for Kubernetes, and creates the secrets and volumes."""
    is_ready = ["kubectl", "wait", "--for=condition=Ready", "node/machine"]
    wait_until("Kubernetes runs", lambda: (LOGS / "kubelet.log").exists() and succeeds(*is_ready))
    run("kubectl", "label", "namespace/default", "pod-security.kubernetes.io/enforce=restricted")
    create("Secret", "auth", stringData={"secret": secrets.token_hex(32), "passwords": PASSWORD})
    create_tls_secret()
    for number in range(5):
        create_volume(f"data-{number}", "ReadWriteOnce")
    create_volume(BACKUPS.name, "ReadWriteMany")
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    create("PersistentVolumeClaim", "backups", spec=claim)


def keep_pod_logs() -> None:
    """Links each container's log to another folder, because the kubelet deletes it with the pod."""
    (LOGS / "ringhold").mkdir(exist_ok=True)
    while True:
        with contextlib.suppress(FileNotFoundError):
            for log in LOGS.glob("pods/*/*/*.log"):
                if log.stat().st_nlink == 1:
                    pod = log.parts[-3].split("_")[1]
                    (LOGS / f"ringhold/{time.strftime('%H%M%S')}-{pod}.log").hardlink_to(log)
        time.sleep(1)


def get(*what: str) -> Any:
    return json.loads(run("kubectl", "get", *what, "--output=json"))


def pods() -> dict[str, Any]:
    """Returns the pods of the nodes, without those of hooks."""
    found = get("pods", "--selector=app.kubernetes.io/name=ringhold")["items"]
    return {it["metadata"]["name"]: it for it in found}


def upgrade_command(*values: str) -> list[str]:
    flags = [f"--set={it}" for it in (f"image.tag={os.environ['IMAGE_TAG']}", *values)]
    if not succeeds("helm", "status", "ringhold"):
        flags += ["--install", f"--values={Path(__file__).with_name('values.yaml')}"]
    chart = str(ROOT / "deploy/helm/ringhold")
    return ["helm", "upgrade", "ringhold", chart, "--reuse-values", *flags]


def helm_upgrade(*values: str) -> None:
    """Installs or upgrades the release, without waiting for its pods."""
    run(*upgrade_command(*values))


def check_failed_upgrade(value: str, message: str, *flags: str) -> None:
    """Checks that Helm prints the message and leaves the StatefulSet alone."""
    before = get("statefulset/ringhold")["spec"]
    args = [*upgrade_command(value), *flags]
    done = subprocess.run(args, capture_output=True, text=True, check=False)
    assert done.returncode and message in done.stdout + done.stderr, done
    assert get("statefulset/ringhold")["spec"] == before


def await_rollout() -> None:
    run("kubectl", "rollout", "status", "statefulset/ringhold", f"--timeout={TIMEOUT_SECONDS}s")


def await_deletion(*names: str) -> None:
    run("kubectl", "wait", "--for=delete", "pod", *names, f"--timeout={TIMEOUT_SECONDS}s")


def evict(pod: str) -> subprocess.CompletedProcess[str]:
    """Requests an eviction, as `kubectl drain` does."""
    body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    path = f"/api/v1/namespaces/default/pods/{pod}/eviction"
    args = ["kubectl", "create", f"--raw={path}", "--filename=-"]
    return subprocess.run(args, input=json.dumps(body), capture_output=True, text=True, check=False)


def process_id(pod: str) -> int:
    """Returns the id of a pod's server process."""
    container = get("pod", pod)["status"]["containerStatuses"][0]["containerID"].split("//")[1]
    tasks = [it.split() for it in run("ctr", "--namespace=k8s.io", "tasks", "list").splitlines()]
    return next(int(task[1]) for task in tasks if task[0] == container)


def in_pod(pod: str, *words: str) -> str:
    """Runs the command line in a pod."""
    return run("kubectl", "exec", pod, "--", "ringhold", *words)


def save_state() -> None:
    for name, args in ("pods", ["describe", "pods"]), ("events", ["events"]):
        with (LOGS / f"{name}.txt").open("w") as file:
            subprocess.call(["kubectl", *args], stdout=file)
