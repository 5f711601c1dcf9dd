"""Upgrades a released chart on an API server, with the values and the role that installed it.

    python3 deploy/tests/helm_upgrade.py CHART COMMIT

Needs helm, etcd, kube-apiserver, kubectl and PyYAML. No pod or job runs.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from compose import DEPLOY, run, succeeds, until
from helm import REQUIRED, api_server

RESOURCES = "secrets,configmaps,services,statefulsets,poddisruptionbudgets"


def get(kind: str) -> Any:
    return json.loads(run("kubectl", "get", kind, "ringhold", "-o=json"))


def upgrade(chart: Path, *flags: str) -> list[str]:
    return ["helm", "upgrade", "--install", "ringhold", str(chart), *REQUIRED, *flags]


def defaults() -> tuple[str | None, list[str]]:
    """Returns the zone preference and the snapshot directories."""
    env = get("statefulset")["spec"]["template"]["spec"]["containers"][0]["env"]
    folders = [it["value"] for it in env if it["name"] == "RINGHOLD_SNAPSHOT_DIR"]
    return get("service")["spec"].get("trafficDistribution"), folders


def unchanged_values_keep_their_effect(chart: Path) -> None:
    before = defaults()[0]
    for flag in "--reuse-values", "--reset-values", "--reuse-values":
        run(*upgrade(chart, flag))
        assert defaults()[0] == before, (flag, before, defaults())
    run(*upgrade(chart, "--set=snapshots.enabled=true,service.trafficDistribution=PreferClose"))
    assert defaults() == ("PreferClose", ["/var/lib/ringhold"])


def own_snapshot_directory_applies(chart: Path) -> None:
    run(*upgrade(chart, "--set=extraEnv[0].name=RINGHOLD_SNAPSHOT_DIR,extraEnv[0].value=/own"))
    assert defaults()[1] == ["/own"]
    run(*upgrade(chart, "--set=extraEnvFrom[0].configMapRef.name=own"))
    assert not defaults()[1], "a variable of the pod overrides extraEnvFrom"


def more_memory_keeps_the_volumes_and_the_snapshots(chart: Path) -> None:
    before = get("statefulset")["spec"]["volumeClaimTemplates"]
    larger = "--set=resources.limits.memory=8Gi"
    assert not succeeds(*upgrade(chart, "--reset-values", larger)), "the volumes are too small"
    for flag in "--reuse-values", "--reset-values":
        run(*upgrade(chart, flag, larger, "--set=snapshots.enabled=true"))
        assert get("statefulset")["spec"]["volumeClaimTemplates"] == before, flag
        assert defaults()[1] == ["/var/lib/ringhold"], flag


def stop_and_start_need_no_force(chart: Path) -> None:
    for nodes in 0, 0, 3:
        run(*upgrade(chart, "--reuse-values", f"--set=nodes={nodes}", "--timeout=5s"))
        assert get("statefulset")["spec"]["replicas"] == nodes
        assert get("configmap")["data"]["CHART_NODES"] == "3"


def role_without_jobs_upgrades(chart: Path) -> None:
    for name, verbs, resources in [
        ("objects", "get,create,update,patch,delete", RESOURCES),
        ("history", "list", "secrets"),
    ]:
        run("kubectl", "create", "role", name, f"--verb={verbs}", f"--resource={resources}")
        run("kubectl", "create", "rolebinding", name, f"--role={name}", "--user=deployer")
    until("the role applies", lambda: succeeds("kubectl", "get", "secrets", "--as=deployer"))
    for _ in range(2):
        run(*upgrade(chart, "--kube-as-user=deployer"))
    run("helm", "rollback", "ringhold", "--no-hooks", "--kube-as-user=deployer")


def machine_can_be_drained(chart: Path) -> None:
    run(*upgrade(chart))
    owner = get("statefulset")
    spec = owner["spec"]["template"]["spec"] | {"nodeName": "machine"}
    spec["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": "data"}})
    reference = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "ringhold"}
    owners = [{**reference, "uid": owner["metadata"]["uid"], "controller": True}]
    for item in [
        {"kind": "ServiceAccount", "metadata": {"name": "default"}},
        {"kind": "Node", "metadata": {"name": "machine"}},
        {"kind": "Pod", "metadata": {"name": "p", "ownerReferences": owners}, "spec": spec},
    ]:
        run("kubectl", "create", "-f-", input=json.dumps({"apiVersion": "v1", **item}))
    assert "apps/p" in run("kubectl", "drain", "machine", "--dry-run=client")


def complete_job(name: str) -> bool:
    """Does the work of the job controller."""
    time = "2020-01-01T00:00:00Z"
    conditions = [{"type": it, "status": "True"} for it in ("SuccessCriteriaMet", "Complete")]
    status = {"startTime": time, "completionTime": time, "conditions": conditions}
    patch = f"--patch={json.dumps({'status': status})}"
    return bool(succeeds("kubectl", "patch", "job", name, "--subresource=status", patch))


def unfinished_change_is_remembered_until_it_ends(chart: Path) -> None:
    def has_jobs() -> bool:
        return "pre-upgrade" in run(*upgrade(chart, "--set=nodes=3", "--dry-run=server"))

    assert not has_jobs()
    assert not succeeds(*upgrade(chart, "--set=nodes=2", "--timeout=5s"))
    run("kubectl", "delete", "job", "ringhold-resize", "--ignore-not-found")
    assert has_jobs()
    with subprocess.Popen(upgrade(chart, "--set=nodes=3"), stdout=subprocess.DEVNULL) as helm:
        until("the first job ends", lambda: complete_job("ringhold-resize"))
        until("the second job ends", lambda: complete_job("ringhold-resized"))
    assert helm.returncode == 0 and not has_jobs()


STEPS = [
    unchanged_values_keep_their_effect,
    own_snapshot_directory_applies,
    more_memory_keeps_the_volumes_and_the_snapshots,
    stop_and_start_need_no_force,
    role_without_jobs_upgrades,
    machine_can_be_drained,
    unfinished_change_is_remembered_until_it_ends,
]


def main(chart: str, commit: str) -> int:
    status = 0
    with tempfile.TemporaryDirectory() as work, api_server(Path(work)) as config:
        os.environ.update(KUBECONFIG=str(config), KUBECACHEDIR=f"{work}/cache")
        run("git", "archive", "-o", f"{work}/chart.tar", commit, "deploy/helm", cwd=DEPLOY.parent)
        run("tar", "-xf", "chart.tar", cwd=work)
        run("kubectl", "create", "namespace", "apps")
        for step in STEPS:
            run(*upgrade(Path(work, "deploy/helm/ringhold")))
            try:
                step(Path(chart).resolve())
                print(f"ok   {step.__name__}", flush=True)
            except AssertionError as error:
                print(f"FAIL {step.__name__}: {error}", flush=True)
                status = 1
            run("helm", "uninstall", "ringhold")
    return status


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
