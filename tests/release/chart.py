"""Validates the Helm chart against Kubernetes' schemas, and runs its pods as Docker containers.

Usage: chart.py BINARY
"""

import contextlib
import os
import secrets
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import yaml

from harness import ROOT, build_image, run, succeeds, wait_until

CHART = ROOT / "deploy/helm/ringhold"
NAME = f"ringhold-chart-{os.getpid()}"
REQUIRED = ["--set", f"image.repository={NAME},auth.secretName=auth"]
PEERS = "cache-ringhold-peers.apps.svc.cluster.local"
PODS = [f"cache-ringhold-{number}" for number in range(3)]
TEMPLATE = ["helm", "template", "cache", str(CHART), "--namespace", "apps"]
FULL = "tls.secretName=tls,snapshots.enabled=true,settings.max-value=2097152,storage.className=ssd"


def render(folder: Path, values: str) -> dict[str, Any]:
    """Returns the validated objects by kind. The further services are `Peers` and `Primary`."""
    run("helm", "lint", "--strict", CHART, *REQUIRED, "--set", values)
    manifest = folder / "manifest.yaml"
    manifest.write_text(run(*TEMPLATE, *REQUIRED, "--set", values))
    objects = list(yaml.safe_load_all(manifest.read_text()))
    report = run("kubernetes-validate", "--strict", manifest)
    assert report.count("passed") == len(objects), report
    return {kind_of(it): it for it in objects}


def kind_of(it: dict[str, Any]) -> str:
    kind: str = it["kind"]
    services = {"cache-ringhold-peers": "Peers", "cache-ringhold-primary": "Primary"}
    return services.get(it["metadata"]["name"], kind) if kind == "Service" else kind


def check_templates(folder: Path, version: str) -> None:
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == version
    one, five = render(folder, "nodes=1"), render(folder, "nodes=5,resize.enabled=true")
    pod = five["StatefulSet"]["spec"]["template"]
    assert pod == one["StatefulSet"]["spec"]["template"], "scaling must restart no pod"
    assert five["ConfigMap"]["data"] == {"RINGHOLD_BOOTSTRAP_EXPECT": "5", "CHART_NODES": "5"}
    assert five["StatefulSet"]["spec"]["serviceName"] == five["Peers"]["metadata"]["name"]
    labels = pod["metadata"]["labels"]
    assert five["Service"]["spec"]["selector"] == five["Peers"]["spec"]["selector"] == labels
    assert five["PodDisruptionBudget"]["spec"]["selector"]["matchLabels"] == labels
    assert not labels.items() <= five["Job"]["spec"]["template"]["metadata"]["labels"].items()
    primary = render(folder, "primaryService.database=default")
    assert primary["Primary"]["spec"]["selector"] == {**labels, "ringhold-primary": "true"}
    [subject] = primary["RoleBinding"]["subjects"]
    assert subject["name"] == primary["ServiceAccount"]["metadata"]["name"]
    for value in "nodes=0", "typo=1", "auth.secretName=", "settings.tls-client-ca-file=ca":
        args = [*TEMPLATE, *REQUIRED, "--set", value]
        done = subprocess.run(args, capture_output=True, text=True, check=False)
        assert done.returncode and value.split("=")[0] in done.stderr, (value, done.stderr)


def write_secrets(folder: Path) -> None:
    for name in "auth", "tls":
        (folder / name).mkdir()
    for name in "secret", "passwords":
        (folder / "auth" / name).write_text(secrets.token_hex(32))
    request = (
        "openssl req -x509 -newkey ed25519 -nodes -subj /CN=ringhold -keyout tls.key -out tls.crt "
        f"-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:*.{PEERS}"
    )
    run(*request.split(), cwd=folder / "tls")
    run("chmod", "-R", "a+rX", folder / "auth", folder / "tls")


def start_pod(folder: Path, objects: dict[str, Any], pod: str) -> None:
    """Gives a container the variables, volumes and DNS names that Kubernetes would."""
    [container] = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    fields = {"metadata.name": pod, "metadata.labels['topology.kubernetes.io/zone']": f"z{pod[-1]}"}
    env = dict(objects["ConfigMap"]["data"])
    for it in container["env"]:
        value = it.get("value") or fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
        env[it["name"]] = value.replace("$(RINGHOLD_NODE)", pod)
    args = ["--name", f"{NAME}-{pod}", "--read-only", "--cap-drop=ALL", "--memory=1g"]
    args += [f"--network={NAME}", f"--network-alias={PEERS}", f"--network-alias={pod}.{PEERS}"]
    args += [f"--env={name}={value}" for name, value in env.items()]
    for mount in container["volumeMounts"]:
        path = mount["mountPath"]
        args += ["-v", f"{folder / mount['name']}:{path}:ro" if mount.get("readOnly") else path]
    run("docker", "run", "-d", "--no-healthcheck", *args, container["image"], *container["args"])


def client(pod: str, *words: str) -> list[str]:
    return ["docker", "exec", f"{NAME}-{pod}", "ringhold", *words]


def await_pods() -> None:
    wait_until("all are ready", lambda: all(succeeds(*client(it, "node", "ready")) for it in PODS))


def check_cluster(objects: dict[str, Any]) -> None:
    await_pods()
    nodes = run(*client(PODS[0], "node", "list", "--json"))
    assert all(f'"z{pod[-1]}"' in nodes and f"{pod}.{PEERS}:7389" in nodes for pod in PODS), nodes
    run(*client(PODS[0], "set", "greeting", "hello"))
    assert run(*client(PODS[2], "get", "greeting")) == "hello"
    print("the pods form a cluster with zones, TLS and passwords", flush=True)

    containers = [f"{NAME}-{pod}" for pod in PODS]
    [container] = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    hook = ["docker", "exec", containers[2], *container["lifecycle"]["preStop"]["exec"]["command"]]
    assert "is safe to stop" in run(*hook)
    run("docker", "kill", containers[0])
    wait_until("a stop is unsafe", lambda: not succeeds(*client(PODS[2], "node", "safe-to-stop")))
    with subprocess.Popen(hook) as waiting:
        run("docker", "start", containers[0])
    assert waiting.returncode == 0
    print("the preStop hook waits for a pod that is down", flush=True)

    await_pods()
    run("docker", "stop", "-t", "120", *containers)
    run("docker", "start", *containers)
    await_pods()
    assert run(*client(PODS[1], "get", "greeting")) == "hello"
    print("snapshots keep the entries when all pods stop together")


def main(exe: Path) -> None:
    version = run(exe, "--version").split()[1]
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        folder = Path(name)
        check_templates(folder, version)
        objects = render(folder, FULL)
        print("the chart renders valid objects", flush=True)
        write_secrets(folder)
        build_image(folder, exe, f"{NAME}:{version}")
        stack.callback(run, "docker", "rmi", f"{NAME}:{version}")
        run("docker", "network", "create", "--internal", NAME)
        stack.callback(run, "docker", "network", "rm", NAME)
        for pod in PODS:
            stack.callback(run, "docker", "rm", "--force", "--volumes", f"{NAME}-{pod}")
            stack.callback(subprocess.call, ["docker", "logs", "--tail=10", f"{NAME}-{pod}"])
            start_pod(folder, objects, pod)
        check_cluster(objects)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
