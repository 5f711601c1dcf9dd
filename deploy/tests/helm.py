#!/usr/bin/env python3
"""Checks the Helm chart: its objects, its upgrades on an API server, and its pods as containers.

    deploy/tests/helm.py BINARY [templates] [api] [pods]

All parts need helm and PyYAML. `api` also needs etcd, kube-apiserver and kubectl, and `pods` needs
Docker. A part that is not named is skipped if its tools are missing.
"""

import base64
import contextlib
import http.client
import json
import os
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import helm_stub
import yaml
from compose import DEPLOY, PROJECT, build_image, read_reply, run, succeeds, until

CHART = DEPLOY / "helm/ringhold"
# The commit of the last released chart.
RELEASED = "0970423a"
REQUIRED = [
    "--namespace=apps",
    f"--set=image.repository={PROJECT},image.tag=latest,auth.secretName=auth",
]
PEERS = "ringhold-peers.apps.svc.cluster.local"
PODS = [f"ringhold-{number}" for number in range(3)]
SELECTOR = {"app.kubernetes.io/name": "ringhold", "app.kubernetes.io/instance": "ringhold"}
HOOKS = "resize.enabled=true"
HOOK_SELECTOR = {**SELECTOR, "app.kubernetes.io/name": "ringhold-resize"}
PORTS = {"resp": 7379, "http": 7380, "resp-cluster": 7389}
ALL_PORTS = {**PORTS, "resp-replica": 7390, "sentinel": 26379, "memcached": 11211}
LISTENERS = "memcached.enabled=true,sentinel.enabled=true,replicaReads.enabled=true"
BACKUPS = "backups.enabled=true,backups.existingClaim=shared"
PRIMARY = "primaryService.database=db1"
LARGE = "resources.limits.memory=4Gi"
FULL = DEPLOY / "tests/helm-values.yaml"

# Values, and a part of the error that they must cause.
REJECTED = [
    ("nodes=-1", "nodes"),
    ("nodes=0", "only stops an installed release"),
    ("service.typo=1", "typo"),
    ("service.type=ExternalName", "LoadBalancer"),
    ("service.loadBalancerClass=a", "needs service.type=LoadBalancer"),
    ("service.nodePorts.resp=30000", "needs service.type=NodePort"),
    ("service.type=NodePort,service.nodePorts.memcached=30000", "is not an enabled port"),
    ("service.type=NodePort,networkPolicy.enabled=true", "would block the clients"),
    ("networkPolicy.clients[0].app=web", "clients"),
    ("networkPolicy.extraEgress[0].ports[0].port=1", "needs networkPolicy.restrictEgress"),
    ("serviceMonitor.enabled=true", "set serviceMonitor.secretName"),
    ("backups.enabled=true", "needs either"),
    (f"{BACKUPS},backups.useDataVolume=true", "needs either"),
    (f"{BACKUPS},settings.backup-dir=/a", "remove settings.backup-dir"),
    (f"{BACKUPS},backups.interval=daily", "interval"),
    (f"{BACKUPS},backups.keep=0", "keep"),
    ("backups.restore=true", "needs backups.enabled"),
    ("sentinel.enabled=true,sentinel.dataPort=true", "needs sentinel.dedicated"),
    ("sentinel.dedicated=true", "needs sentinel.enabled"),
    ("sentinel.enabled=true,settings.resp=[::]:7379", "port 26379"),
    ("replicaReads.enabled=true,settings.resp-cluster=[::]:7389", "needs a second port"),
    ("replicaReads.enabled=true,settings.replica-reads=false", "contradicts"),
    ("podLabels.app\\.kubernetes\\.io/name=a", "selects its pods"),
    ("podLabels.tier=1", "podLabels"),
    ("podSecurityContext.runAsUser=0", "contradicts runAsNonRoot"),
    ("securityContext.runAsUser=0", "contradicts runAsNonRoot"),
    ("extraVolumes[0].name=data", "reserves"),
    ("extraEnv[0].name=RINGHOLD_JOIN", "the chart sets it"),
    ("preStop.action=sleep,terminationGracePeriodSeconds=65", "lower it to 2"),
    ("preStop.sleepSeconds=200", "lower it to 140"),
    ("image.digest=latest", "digest"),
    ("settings.tls-client-ca-file=ca", "probes cannot"),
    ("primaryService.database=a b", "database"),
    (f"{PRIMARY},networkPolicy.enabled=true,networkPolicy.restrictEgress=true", "Kubernetes API"),
    (f"{PRIMARY},podLabels.ringhold-primary=a", "sets that label"),
    (f"{PRIMARY},extraVolumes[0].name=ringhold-token", "uses that name"),
]


def template(values, *flags, chart=CHART):
    return ["helm", "template", "ringhold", chart, *REQUIRED, f"--set={values}", *flags]


def render(values="nodes=3", *flags, chart=CHART):
    """Returns the objects by kind. The further services have the kinds `Peers` and `Primary`."""
    return objects_of(run(*template(values, *flags, chart=chart)))


def objects_of(manifest):
    return {kind_of(it): it for it in filter(None, yaml.safe_load_all(manifest))}


def kind_of(it: dict) -> str:
    services = {"ringhold-peers": "Peers", "ringhold-primary": "Primary"}
    return services.get(it["metadata"]["name"], "Service") if it["kind"] == "Service" else it["kind"]


def render_live(work, values, installed=None):
    """Returns the objects, hooks and notes that Helm renders while it sees the installed objects."""
    with helm_stub.serving(work, list((installed or {}).values())) as config:
        flags = ["--dry-run=server", "--disable-openapi-validation", "--take-ownership", "-o=json"]
        flags += [*REQUIRED, f"--set={values}"]
        env = {**os.environ, "KUBECONFIG": str(config), "KUBECACHEDIR": str(work / "cache")}
        release = json.loads(run("helm", "install", "ringhold", CHART, *flags, env=env))
    hooks = hooks_of("\n---\n".join(it["manifest"] for it in release.get("hooks", [])))
    return objects_of(release["manifest"]), hooks, release["info"]["notes"]


def pod_of(objects):
    return objects["StatefulSet"]["spec"]["template"]["spec"]


def node_of(objects):
    return pod_of(objects)["containers"][0]


def env_of(objects, pod):
    """Returns the variables of the image, overridden by those that Kubernetes would set."""
    env = {
        f"RINGHOLD_{name.upper().replace('-', '_')}": f"0.0.0.0:{it}" for name, it in PORTS.items()
    }
    env |= objects["ConfigMap"]["data"] | {"RINGHOLD_NODE": pod, "RINGHOLD_ZONE": f"z{pod[-1]}"}
    values = [it for it in node_of(objects)["env"] if "value" in it]
    return env | {it["name"]: it["value"].replace("$(RINGHOLD_NODE)", pod) for it in values}


def released_chart(work):
    if not (work / "released").exists():
        (work / "released").mkdir()
        archive = work / "released.tar"
        run("git", "archive", "-o", archive, RELEASED, "deploy/helm", cwd=DEPLOY.parent)
        run("tar", "-xf", archive, "-C", work / "released")
    return work / "released/deploy/helm/ringhold"


def bad_values_are_rejected(_work, _binary):
    cases = [(template(values), error) for values, error in REJECTED]
    cases.append((template("preStop.action=sleep", "--kube-version=1.29.9"), "1.30 or later"))
    cases.append((template(PRIMARY, "--kube-version=1.28.9"), "1.29 or later"))
    for command, error in cases:
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode and error in done.stderr, (command, done.stderr)


def schema_covers_every_value(_work, _binary):
    run("helm", "lint", "--strict", CHART, *REQUIRED, "-f", FULL)
    schema = json.loads((CHART / "values.schema.json").read_text())["properties"]
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    assert schema.keys() - values.keys() == {"global"}
    for name, value in values.items():
        assert (
            "properties" not in schema[name]
            or not value
            or schema[name]["properties"].keys() == value.keys()
        )


def reused_values_of_the_release_get_the_new_defaults(work, _binary):
    # This is how `helm upgrade --reuse-values` renders.
    reused = shutil.copytree(CHART, work / "reused")
    shutil.copy(released_chart(work) / "values.yaml", reused)
    grace = "terminationGracePeriodSeconds=420"
    monitor = "serviceMonitor.enabled=true,serviceMonitor.secretName=m,networkPolicy.enabled=true"
    user = "podSecurityContext.runAsUser=1000,securityContext.readOnlyRootFilesystem=false"
    further = f"{LISTENERS},{BACKUPS},{PRIMARY},{monitor},{user},preStop.action=sleep"
    for values in grace, f"{grace},{further}":
        assert render(values, chart=reused) == render(values)
    assert node_of(render("settings=null"))["args"] == ["serve"]


def pre_stop_leaves_time_for_the_snapshot(_work, _binary):
    for values, wait, delay in [
        ("nodes=3", 120, 5),
        ("safeToStopWaitSeconds=0,preStop.sleepSeconds=15", 0, 15),
        ("terminationGracePeriodSeconds=120", 25, 5),
        ("terminationGracePeriodSeconds=30", 0, 0),
        ("settings.drain-timeout=180", 25, 5),
        ("settings.drain-timeout=2m30s", 55, 5),
        ("settings.drain-timeout=500ms,terminationGracePeriodSeconds=30", 5, 5),
    ]:
        command = node_of(render(values))["lifecycle"]["preStop"]["exec"]["command"]
        assert command[3:] == [f"--wait={wait}", f"--delay={delay}"], (values, command)
    sleeping = render("preStop.action=sleep", "--kube-version=1.30.0-eks-1")
    assert node_of(sleeping)["lifecycle"] == {"preStop": {"sleep": {"seconds": 5}}}
    assert "lifecycle" not in node_of(render("preStop.action=none"))


def ports_match_the_listeners_of_the_node(work, binary):
    (work / "password").write_text(secrets.token_hex(16))
    files = [f"--secret-file={work}/password", f"--password-file={work}/password"]
    for values, expected in [
        ("nodes=3", PORTS),
        (LISTENERS, ALL_PORTS),
        (
            f"{LISTENERS},sentinel.dedicated=true,sentinel.dataPort=true",
            {**PORTS, "sentinel-data": 7378, **ALL_PORTS},
        ),
        ("ipv6=true", PORTS),
        (f"{LISTENERS},ipv6=true", ALL_PORTS),
        ("settings.memcached=[::]:11311", {**PORTS, "memcached": 11311}),
        ("settings.memcached=127.0.0.1:11211", PORTS),
        ("settings.replica-reads=true", {**PORTS, "resp-replica": 7390}),
        (
            "replicaReads.enabled=true,settings.resp-cluster=[::]:7389\\,[::]:7400",
            {**PORTS, "resp-replica": 7400},
        ),
    ]:
        objects = render(f"{values},networkPolicy.enabled=true")
        node = node_of(objects)
        assert {it["name"]: it["containerPort"] for it in node["ports"]} == {
            **expected,
            "peer": 7381,
        }
        assert {
            it["targetPort"]: it["port"] for it in objects["Service"]["spec"]["ports"]
        } == expected
        clients = objects["NetworkPolicy"]["spec"]["ingress"][1]
        assert clients["from"] == [{"podSelector": {}}]
        assert [it["port"] for it in clients["ports"]] == list(expected.values())
        config = json.loads(
            run(binary, "config", "--json", *files, *node["args"][1:], env=env_of(objects, PODS[0]))
        )
        flags = [*PORTS, "memcached", "resp-sentinel", "resp-replica"]
        addresses = [it for flag in flags for it in config[flag]["value"]]
        listening = {int(it.rsplit(":")[-1]) for it in addresses if not it.startswith("127.")}
        assert listening == set(expected.values()), (values, addresses)
        if "ipv6" in values:
            assert env_of(objects, PODS[0])["RINGHOLD_ENDPOINT"] == "http://[::1]:7380"
            assert all(it.startswith("[::]:") for it in [*addresses, config["peer"]["value"]])
            assert all(objects[it]["spec"]["ipFamilies"] == ["IPv6"] for it in ("Service", "Peers"))


def names_are_announced_only_for_tls_or_on_request(_work, _binary):
    name = f"{PODS[0]}.{PEERS}:7389"
    for values, expected in (
        ("nodes=3", None),
        ("tls.secretName=t", name),
        ("announceNames=true", name),
    ):
        assert env_of(render(values), PODS[0]).get("RINGHOLD_ANNOUNCE_RESP_CLUSTER") == expected


def services_declare_their_protocols(_work, _binary):
    for values, version, expected in (
        ("nodes=3", "1.31.0", "PreferClose"),
        ("nodes=3", "1.30.9", None),
        ("service.trafficDistribution=", "1.31.0", None),
    ):
        spec = render(values, f"--kube-version={version}")["Service"]["spec"]
        assert spec.get("trafficDistribution") == expected
    for values, protocol in ("nodes=3", "http"), ("tls.secretName=t", "https"):
        objects = render(values)
        ports = objects["Service"]["spec"]["ports"] + objects["Peers"]["spec"]["ports"]
        assert [it["appProtocol"] for it in ports] == ["tcp", protocol, "tcp", "tcp"]


def volume_too_small_for_a_snapshot_is_reported(_work, _binary):
    for values, size in [
        ("nodes=3", None),
        ("resources.limits.memory=16Gi", "8192Mi"),
        ("resources.limits.memory=16Gi,snapshots.enabled=false", None),
        ("resources.limits.memory=16Gi,storage.size=10G", None),
        ("resources.limits.memory=16Gi,settings.memory=512MiB", None),
        ("settings.memory=1.5GiB", "1536Mi"),
        ("settings.memory=2147483648", "2048Mi"),
        ("resources.limits.memory=8Gi,settings.memory=75%", "6144Mi"),
        ("resources=null", None),
        ("backups.enabled=true,backups.useDataVolume=true", "3072Mi"),
        ("backups.enabled=true,backups.useDataVolume=true,storage.size=3Gi", None),
    ]:
        flags = ["--dry-run=client", *REQUIRED, f"--set=snapshots.enabled=true,{values}"]
        notes = run("helm", "install", "ringhold", CHART, *flags).split("NOTES:")[1]
        assert f"takes up to {size}" in notes if size else "WARNING" not in notes, (values, notes)


def snapshots_are_on_by_default(_work: Path, _binary: Path) -> None:
    for values, expected in [
        ("nodes=3", True),
        ("snapshots.enabled=false", False),
        ("extraEnvFrom[0].configMapRef.name=own", True),
        ("extraEnvFrom[0].configMapRef.name=own,snapshots.enabled=false", False),
        ("resources.limits.memory=16Gi,storage.size=10Gi", True),
        ("resources.limits.memory=16Gi,snapshots.enabled=true", True),
    ]:
        assert has_snapshots(render(values)) == expected, values


def volume_of(objects):
    [claim] = objects["StatefulSet"]["spec"]["volumeClaimTemplates"]
    return claim["spec"]["resources"]["requests"]["storage"]


def has_snapshots(objects):
    return env_of(objects, PODS[0]).get("RINGHOLD_SNAPSHOT_DIR") != "none"


def warning_of(objects):
    return objects["StatefulSet"]["metadata"].get("annotations", {}).get("ringhold/warning", "")


def new_volumes_are_sized_from_the_memory(work, _binary):
    for values, size, expected in [
        (LARGE, "8Gi", True),
        ("nodes=3", "2Gi", True),
        ("resources=null", "1Gi", True),
        ("settings.memory=16MiB", "1Gi", True),
        ("settings.memory=1100MiB,resize.enabled=false", "5Gi", True),
        (f"{LARGE},snapshots.enabled=false", "1Gi", False),
        (f"{LARGE},storage.size=1Gi,snapshots.enabled=true", "1Gi", True),
    ]:
        objects, _, notes = render_live(work, values)
        assert (volume_of(objects), has_snapshots(objects)) == (size, expected), values
        assert ("WARNING" in notes) == ("storage.size" in values), (values, notes)


def upgrade_keeps_the_volumes_and_the_snapshots(work, _binary):
    for before, after, expected, warning in [
        ("nodes=3", f"{LARGE},snapshots.enabled=true", True, "can lose entries"),
        ("nodes=3", f"{LARGE},snapshots.enabled=false", False, ""),
        ("storage.size=4Gi", "nodes=3", True, ""),
        ("storage.size=4Gi", "resources.limits.memory=8Gi", True, ""),
    ]:
        objects = installed = render(before)
        # The second upgrade sees only what the first one has left.
        for _ in range(2):
            objects, _, notes = render_live(work, after, objects)
            assert volume_of(objects) == volume_of(installed), (before, after)
            assert has_snapshots(objects) == expected, (before, after)
            for text in notes, warning_of(objects):
                assert warning in text if warning else "takes up" not in text, (after, text)


def template_keeps_the_volumes_and_refuses_small_ones(_work, _binary):
    for values in LARGE, f"{LARGE},storage.size=1Gi":
        command = ["helm", "template", "ringhold", CHART, *REQUIRED, f"--set={values}"]
        refusal = subprocess.run(command, capture_output=True, text=True, check=False)
        assert refusal.returncode and "takes up to 2048Mi" in refusal.stderr, refusal
    objects = render(f"{LARGE},snapshots.enabled=true")
    assert volume_of(objects) == "1Gi", "the release may be installed, and its claims cannot change"
    assert "can lose entries" in warning_of(objects)
    for values in "storage.size=4Gi", "snapshots.enabled=false", "settings.snapshot-dir=/own":
        assert not warning_of(render(f"{LARGE},{values}")), values


def readiness_outlasts_a_slow_election(_work, _binary):
    for values, threshold in [
        ("nodes=3", 6),
        ("readinessProbe.periodSeconds=1", 11),
        ("readinessProbe.periodSeconds=3", 5),
        ("readinessProbe.periodSeconds=10", 3),
    ]:
        probe = node_of(render(values))["readinessProbe"]
        assert (probe.get("failureThreshold", 3) - 1) * probe["periodSeconds"] >= 10, probe
        assert probe["failureThreshold"] == threshold, probe
    objects = render("readinessProbe.failureThreshold=1")
    assert node_of(objects)["readinessProbe"]["failureThreshold"] == 1
    # With this field, a deleted pod would stay in the service.
    assert "publishNotReadyAddresses" not in objects["Service"]["spec"]


def stopped_release_remembers_its_size(work, _binary):
    stopped = running = render("nodes=5")
    for _ in range(2):
        stopped, hooks, notes = render_live(work, "nodes=0", stopped)
        assert stopped["StatefulSet"]["spec"] == running["StatefulSet"]["spec"] | {"replicas": 0}
        assert stopped["ConfigMap"] == running["ConfigMap"]
        assert not hooks and "nodes=5" in notes, (hooks, notes)
    started, hooks, _ = render_live(work, "nodes=5", stopped)
    assert started["StatefulSet"] == running["StatefulSet"] and "pre-upgrade" not in hooks
    _, hooks, _ = render_live(work, "nodes=3", stopped)
    assert hook_env(hooks["pre-upgrade"])["RINGHOLD_RESIZE_FROM"] == "5"

    # kubectl may have stopped the pods of the last release.
    old = render("nodes=5", chart=released_chart(work))
    for replicas in 5, 0:
        old["StatefulSet"]["spec"]["replicas"] = replicas
        assert render_live(work, "nodes=0", old)[0]["ConfigMap"] == running["ConfigMap"]


def pod_has_one_temporary_directory(_work: Path, _binary: Path) -> None:
    own = "extraVolumes[0].name=t,extraVolumeMounts[0].name=t,extraVolumeMounts[0].mountPath=/tmp"
    for objects, volume in (render(), "data"), (render(own), "t"):
        [mount] = [it for it in node_of(objects)["volumeMounts"] if it["mountPath"] == "/tmp"]
        assert mount["name"] == volume


def hooks_of(manifest):
    """Returns the pod templates of the jobs by their events."""
    jobs = [it for it in yaml.safe_load_all(manifest) if it and it["kind"] == "Job"]
    return {it["metadata"]["annotations"]["helm.sh/hook"]: it["spec"]["template"] for it in jobs}


def hook_env(hook):
    return {it["name"]: it.get("value") for it in hook["spec"]["containers"][0]["env"]}


def hooks_reach_the_first_pod_and_are_no_nodes(_work, _binary):
    for values, scheme, port in [
        ("nodes=3", "http", 7380),
        ("tls.secretName=t", "https", 7380),
        ("settings.admin=0.0.0.0:7382", "http", 7382),
        ("resize.podLabels.app\\.kubernetes\\.io/name=ringhold", "http", 7380),
    ]:
        hooks = hooks_of(run(*template(f"{HOOKS},{values}")))
        assert hooks.keys() == {"pre-upgrade,pre-rollback", "post-upgrade,post-rollback"}
        for hook in hooks.values():
            assert hook["metadata"]["labels"] == HOOK_SELECTOR
            assert hook_env(hook)["RINGHOLD_ENDPOINT"] == f"{scheme}://{PODS[0]}.{PEERS}:{port}"
        policy = render(f"{HOOKS},{values},networkPolicy.enabled=true")["NetworkPolicy"]
        assert policy["spec"]["ingress"][-1]["ports"] == [{"protocol": "TCP", "port": port}]
    for values in "resize.enabled=false", "settings.standby=true":
        assert "Job" not in render(f"{HOOKS},{values}"), values
    assert "Job" not in render("nodes=3"), "kubectl cannot apply a changed job"


def hook_passes_before_an_installation(work, binary):
    values = f"{HOOKS},resize.allowEviction=true,resize.stallTimeoutSeconds=900"
    hooks = hooks_of(run(*template(values)))
    args = hooks["pre-upgrade,pre-rollback"]["spec"]["containers"][0]["args"]
    assert {"--allow-eviction", "--stall-timeout=900"} <= set(args)
    flags = [f"--endpoint=http://127.0.0.1:{free_port()}", f"--password-file={work}/missing"]
    assert "skipped" in run(binary, *args, *flags)


def primary_service_selects_the_label_of_the_sidecar(work: Path, _binary: Path) -> None:
    plain, objects = render(), render(PRIMARY)
    assert objects.keys() - plain.keys() == {"Primary", "ServiceAccount", "Role", "RoleBinding"}
    assert not pod_of(plain).keys() & {"initContainers", "serviceAccountName"}
    assert pod_of(objects)["containers"] == pod_of(plain)["containers"]
    assert objects["Primary"]["spec"]["selector"] == {**SELECTOR, "ringhold-primary": "true"}
    [sidecar] = pod_of(objects)["initContainers"]
    assert sidecar["args"] == ["node", "label-pod", "--primary=db1"]
    assert sidecar["restartPolicy"] == "Always", "it must run until the node has stopped"
    assert all(sidecar[it] == node_of(objects)[it] for it in ("image", "securityContext"))

    objects = render(f"{PRIMARY},{LISTENERS},ipv6=true,primaryService.resources.limits.cpu=1")
    service, [sidecar] = objects["Primary"]["spec"], pod_of(objects)["initContainers"]
    assert [it["port"] for it in service["ports"]] == [7379, 7380, 11211]
    assert service["ipFamilies"] == ["IPv6"] and sidecar["resources"] == {"limits": {"cpu": 1}}
    assert {"name": "RINGHOLD_ENDPOINT", "value": "http://[::1]:7380"} in sidecar["env"]
    notes = render_live(work, f"{PRIMARY},tls.secretName=t")[2]
    assert "ringhold-primary.apps.svc" in notes and "must cover" in notes, notes


def only_the_sidecar_may_patch_and_only_its_release(work: Path, _binary: Path) -> None:
    for given, account in ("", "ringhold-primary"), ("own", "own"):
        objects = render(f"{PRIMARY},{HOOKS},tls.secretName=t,serviceAccountName={given}")
        pod, [subject] = pod_of(objects), objects["RoleBinding"]["subjects"]
        assert pod["serviceAccountName"] == subject["name"] == account
        assert ("ServiceAccount" in objects) == (not given)
        # The first hook runs before the chart's account exists.
        assert objects["Job"]["spec"]["template"]["spec"].get("serviceAccountName", "") == given
        [token] = [it["name"] for it in pod["volumes"] if "projected" in it]
        assert [it["name"] for it in pod["initContainers"][0]["volumeMounts"]] == [token]
        assert token not in [it["name"] for it in node_of(objects)["volumeMounts"]]
        assert pod["automountServiceAccountToken"] is False

    installed = render(PRIMARY)
    rule = {"apiGroups": [""], "resources": ["pods"], "verbs": ["patch"], "resourceNames": PODS}
    assert installed["Role"]["rules"] == [rule]
    running = {it: installed[it] for it in ("StatefulSet", "ConfigMap")}
    assert render_live(work, f"{PRIMARY},nodes=0", running)[0]["Role"]["rules"] == [rule]
    grown = render(f"{PRIMARY},nodes=4")
    assert grown["Role"]["rules"][0]["resourceNames"] == [*PODS, "ringhold-3"]
    assert pod_of(grown) == pod_of(installed), "scaling must restart no pod"


def values_reach_their_objects(_work, _binary):
    objects, values = render(HOOKS, "-f", FULL), yaml.safe_load(FULL.read_text())
    pod, node = pod_of(objects), node_of(objects)
    for field in "priorityClassName", "serviceAccountName", "tolerations":
        assert pod[field] == values[field]
    assert pod["initContainers"][:-1] == values["initContainers"]
    assert all(it["metadata"]["labels"]["team"] == "platform" for it in objects.values())
    labels = objects["StatefulSet"]["spec"]["template"]["metadata"]["labels"]
    assert labels == {**SELECTOR, "team": "platform", "tier": "cache"}
    assert pod["affinity"].keys() == {"nodeAffinity", "podAntiAffinity"}
    assert pod["topologySpreadConstraints"][0]["labelSelector"] == {"matchLabels": SELECTOR}
    assert pod["securityContext"]["runAsUser"] == 1000 and pod["securityContext"]["runAsNonRoot"]
    assert pod["imagePullSecrets"] == [{"name": "registry"}]
    assert values["extraVolumes"][0] in pod["volumes"] and values["extraEnv"][0] in node["env"]
    assert values["extraVolumeMounts"][0] in node["volumeMounts"]
    assert pod["containers"][1:] == values["extraContainers"]
    assert (node["startupProbe"]["failureThreshold"], node["startupProbe"]["periodSeconds"]) == (
        900,
        2,
    )
    assert objects["Service"]["metadata"]["annotations"] == values["service"]["annotations"]
    assert objects["Service"]["spec"]["ports"][0]["nodePort"] == 30379

    monitor = objects["ServiceMonitor"]["spec"]
    wanted = monitor["selector"]["matchLabels"].items()
    assert [
        it for it in ("Service", "Peers") if wanted <= objects[it]["metadata"]["labels"].items()
    ] == ["Peers"]
    [endpoint] = monitor["endpoints"]
    assert endpoint["port"] in [it["name"] for it in objects["Peers"]["spec"]["ports"]]
    assert (endpoint["scheme"], endpoint["tlsConfig"]["serverName"]) == (
        "https",
        f"{PODS[0]}.{PEERS}",
    )

    policy, nodes = objects["NetworkPolicy"]["spec"], [{"podSelector": {"matchLabels": SELECTOR}}]
    sources = [it["from"] for it in policy["ingress"]]
    assert sources == [
        nodes,
        values["networkPolicy"]["clients"],
        values["networkPolicy"]["monitoring"],
        [{"podSelector": {"matchLabels": HOOK_SELECTOR}}],
    ]
    assert policy["policyTypes"] == ["Ingress", "Egress"] and policy["egress"][0] == {"to": nodes}

    assert "PodDisruptionBudget" not in render("podDisruptionBudget.enabled=false")
    # OpenShift assigns the ids itself.
    unset = ",".join(
        f"podSecurityContext.{it}=null" for it in ("runAsUser", "runAsGroup", "fsGroup")
    )
    assert pod_of(render(unset))["securityContext"].keys() == {"runAsNonRoot", "seccompProfile"}
    local = env_of(
        render("backups.enabled=true,backups.useDataVolume=true,backups.interval=0"), PODS[0]
    )
    assert (local["RINGHOLD_BACKUP_DIR"], local["RINGHOLD_BACKUP_INTERVAL"]) == (
        "/var/lib/ringhold/backups",
        "0",
    )


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@contextlib.contextmanager
def api_server(work):
    """Runs etcd and kube-apiserver on loopback, and yields the path of a kubeconfig file."""
    etcd, peer, port = (
        f"http://127.0.0.1:{free_port()}",
        f"http://127.0.0.1:{free_port()}",
        free_port(),
    )
    token, key, config = secrets.token_hex(16), work / "accounts.key", work / "kubeconfig"
    (work / "tokens").write_text(f"{token},admin,1,system:masters\n")
    run("openssl", "genrsa", "-out", key, "2048")
    cluster = {
        "server": f"https://127.0.0.1:{port}",
        "certificate-authority": f"{work}/certs/apiserver.crt",
    }
    config.touch(0o600)
    config.write_text(
        json.dumps(
            {
                "clusters": [{"name": "test", "cluster": cluster}],
                "users": [{"name": "test", "user": {"token": token}}],
                "contexts": [
                    {
                        "name": "test",
                        "context": {"cluster": "test", "user": "test", "namespace": "apps"},
                    }
                ],
                "current-context": "test",
            }
        )
    )
    commands = [
        (
            f"etcd --data-dir={work}/etcd --listen-client-urls={etcd} --advertise-client-urls={etcd} "
            f"--listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"
        ),
        (
            f"kube-apiserver --etcd-servers={etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 "
            f"--secure-port={port} --endpoint-reconciler-type=none --cert-dir={work}/certs "
            f"--token-auth-file={work}/tokens --service-account-issuer=test --service-account-key-file={key} "
            f"--service-account-signing-key-file={key} --service-cluster-ip-range=10.96.0.0/24 "
            "--authorization-mode=RBAC"
        ),
    ]
    with contextlib.ExitStack() as stack:
        log = stack.enter_context((work / "api.log").open("w"))
        for command in commands:
            process = stack.enter_context(subprocess.Popen(command.split(), stdout=log, stderr=log))
            stack.callback(process.kill)

        def is_serving():
            assert process.poll() is None, (work / "api.log").read_text()[-2000:]
            return succeeds("kubectl", f"--kubeconfig={config}", "get", "--raw=/readyz")

        until("the API server is ready", is_serving)
        yield config


def check_upgrade_hooks(env):
    """Only a change of size has a hook, in a stopped and in a running release of three nodes."""
    for replicas in 0, 3:
        run("kubectl", "scale", "statefulset/ringhold", f"--replicas={replicas}", env=env)
        for nodes in 1, 3:
            flags = ["--reuse-values", f"--set=nodes={nodes}", "--dry-run=server", "-o=json"]
            release = json.loads(run("helm", "upgrade", "ringhold", CHART, *flags, env=env))
            hooks = hooks_of("\n---\n".join(it["manifest"] for it in release["hooks"]))
            assert hook_env(hooks["pre-rollback"])["RINGHOLD_RESIZE_FROM"] is None
            if nodes == 3:
                assert hooks.keys() == {"pre-rollback", "post-rollback"}
            else:
                assert int(hook_env(hooks["pre-upgrade"])["RINGHOLD_RESIZE_FROM"]) > nodes


def release_upgrades_on_an_api_server(work, _binary):
    with api_server(work) as config:
        env = {**os.environ, "KUBECONFIG": str(config), "KUBECACHEDIR": str(work / "cache")}

        def upgrade(chart, *flags):
            run("helm", "upgrade", "--install", "ringhold", chart, *REQUIRED, *flags, env=env)
            return json.loads(run("kubectl", "get", "statefulset/ringhold", "-o=json", env=env))

        run("kubectl", "create", "namespace", "apps", env=env)
        run(
            "kubectl",
            "label",
            "namespace",
            "apps",
            "pod-security.kubernetes.io/enforce=restricted",
            env=env,
        )
        fresh = run("helm", "install", "ringhold", CHART, *REQUIRED, "--dry-run=server", env=env)
        assert "pre-rollback" in fresh
        first = upgrade(released_chart(work), "--set=snapshots.enabled=true,storage.className=ssd")
        check_upgrade_hooks(env)
        upgrade(CHART, "--reuse-values")
        check_upgrade_hooks(env)
        # The server lacks the operator's resource type.
        full = upgrade(
            CHART, "-f", FULL, "--set=storage.className=ssd,serviceMonitor.enabled=false"
        )
        assert full["metadata"]["uid"] == first["metadata"]["uid"]
        kinds = run("kubectl", "get", "networkpolicy,poddisruptionbudget", "-o=name", env=env)
        assert len(kinds.split()) == 2, kinds
        ask = ["kubectl", f"--kubeconfig={config}", "--as=system:serviceaccount:apps:cache"]
        ask += ["auth", "can-i", "patch"]
        until("the sidecar may patch its pod", lambda: succeeds(*ask, f"pods/{PODS[2]}"))
        assert not succeeds(*ask, "pods/other")

        # Only a pod is checked in full, such as against its volumes and the restricted standard.
        run("kubectl", "create", "serviceaccount", "cache", env=env)
        run("kubectl", "create", "priorityclass", "high", "--value=1000", env=env)
        spec = full["spec"]["template"]["spec"]
        spec["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": "data"}})
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec}
        run("kubectl", "create", "--dry-run=server", "-f-", input=json.dumps(pod), env=env)

        last = upgrade(CHART, "--reset-values", "--set=storage.className=ssd")
        assert "exec" in last["spec"]["template"]["spec"]["containers"][0]["lifecycle"]["preStop"]
        # No controller would run the job of the hook.
        run("helm", "rollback", "ringhold", "1", "--no-hooks", env=env)


def is_ready(host):
    connection = http.client.HTTPConnection(host, PORTS["http"], timeout=2)
    with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    return False


class Pods:
    """Containers with the user, variables, volumes and DNS names that Kubernetes would give them."""

    def __init__(self, work, stack):
        self.work, self.password = work, secrets.token_hex(16)
        self.user, self.group = os.getuid() or 1000, os.getgid() or 2000
        self.objects = render(
            f"{LISTENERS},{BACKUPS},backups.restore=true,snapshots.enabled=true,safeToStopWaitSeconds=3,"
            f"podSecurityContext.runAsUser={self.user},podSecurityContext.fsGroup={self.group},"
            "settings.memory=16MiB,settings.threads=1,announceNames=true,preStop.sleepSeconds=1"
        )
        for name, text in ("secret", secrets.token_hex(16)), ("passwords", self.password):
            (self.volume("auth") / name).write_text(text)
            (self.volume("auth") / name).chmod(0o440)
        run("docker", "network", "create", "--internal", PROJECT)
        stack.callback(run, "docker", "network", "rm", PROJECT)
        for pod in PODS:
            self.create(pod)
            stack.callback(run, "docker", "rm", "--force", f"{PROJECT}-{pod}")
            stack.callback(subprocess.call, ["docker", "logs", "--tail=40", f"{PROJECT}-{pod}"])

    def volume(self, name):
        path = self.work / name
        path.mkdir(exist_ok=True)
        os.chown(path, -1, self.group)
        path.chmod(0o2770)
        return path

    def create(self, pod):
        node, user = node_of(self.objects), pod_of(self.objects)["securityContext"]
        args = [f"--name={PROJECT}-{pod}", "--read-only", "--cap-drop=ALL", "--no-healthcheck"]
        args += [
            f"--user={user['runAsUser']}:{user['runAsGroup']}",
            f"--group-add={user['fsGroup']}",
        ]
        args += [
            f"--network={PROJECT}",
            f"--network-alias={PEERS}",
            f"--network-alias={pod}.{PEERS}",
        ]
        args += [f"--env={name}={value}" for name, value in env_of(self.objects, pod).items()]
        for mount in node["volumeMounts"]:
            source = self.volume(pod if mount["name"] == "data" else mount["name"])
            source = self.volume(source / mount.get("subPath", ""))
            args.append(f"--volume={source}:{mount['mountPath']}")
        run("docker", "create", *args, node["image"], *node["args"])

    def start(self):
        run("docker", "start", *(f"{PROJECT}-{pod}" for pod in PODS))
        address = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
        hosts = [run("docker", "inspect", "-f", address, f"{PROJECT}-{pod}") for pod in PODS]
        until("all pods are ready", lambda: all(map(is_ready, hosts)))
        self.host = hosts[0]

    def delete(self, pod):
        """Runs the hook and then sends SIGTERM, which a kubelet does even if the hook fails."""
        hook = node_of(self.objects)["lifecycle"]["preStop"]["exec"]["command"]
        succeeds("docker", "exec", f"{PROJECT}-{pod}", *hook)
        run("docker", "stop", "-t", "120", f"{PROJECT}-{pod}")
        assert run("docker", "wait", f"{PROJECT}-{pod}") == "0"

    def redis(self, port, *commands):
        with socket.create_connection((self.host, ALL_PORTS[port]), timeout=60) as connection:
            stream, replies = connection.makefile("rb"), []
            lines = [f"{it}\r\n".encode() for it in [f"AUTH {self.password}", *commands]]
            for start in range(0, len(lines), 100):
                batch = lines[start : start + 100]
                connection.sendall(b"".join(batch))
                replies += [read_reply(stream) for _ in batch]
            return replies[1:]


def check_listeners(pods):
    [[host, port]] = pods.redis("sentinel", "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
    assert host.endswith(PEERS) and port == "7379", (host, port)
    [slots] = pods.redis("resp-replica", "CLUSTER SLOTS")
    assert {tuple(it[3][:2]) for it in slots} == {(f"{pod}.{PEERS}", 7390) for pod in PODS}
    with socket.create_connection((pods.host, ALL_PORTS["memcached"]), timeout=10) as connection:
        login, stream = f"default {pods.password}", connection.makefile("rb")
        connection.sendall(f"set auth 0 0 {len(login)}\r\n{login}\r\nset m 0 0 1\r\nv\r\n".encode())
        assert [stream.readline(), stream.readline()] == [b"STORED\r\n"] * 2
    assert pods.redis("resp", "GET m", "ACL SETUSER prometheus on >scrape role=metrics") == [
        "v",
        "+OK",
    ]
    with contextlib.closing(
        http.client.HTTPConnection(pods.host, PORTS["http"], timeout=10)
    ) as connection:
        login = base64.b64encode(b"prometheus:scrape").decode()
        connection.request("GET", "/metrics", headers={"Authorization": f"Basic {login}"})
        assert b"ringhold_build_info" in connection.getresponse().read()


def pods_serve_every_port_and_keep_their_entries(work, binary):
    with contextlib.ExitStack() as stack:
        build_image(binary, work)
        stack.callback(run, "docker", "rmi", PROJECT)
        pods = Pods(work, stack)
        pods.start()
        check_listeners(pods)

        # These are more bytes than one node can hold, so a handover alone would lose some.
        entries = {f"k{number}": f"{number:016}" * 1000 for number in range(1075)}
        assert set(
            pods.redis("resp", *(f"SET {key} {value}" for key, value in entries.items()))
        ) == {"+OK"}

        def check_entries(when):
            values = pods.redis("resp", *(f"GET {key}" for key in entries))
            lost = sum(found != value for found, value in zip(values, entries.values()))
            assert not lost, f"{lost} entries are lost {when}"

        check_entries("before any stop")
        with ThreadPoolExecutor() as pool:
            list(pool.map(pods.delete, PODS))
        pods.start()
        check_entries("after all pods stopped together")
        for pod in PODS:
            pods.delete(pod)
        pods.start()
        check_entries("after the pods stopped one by one")

        assert pods.redis("resp", "SAVE") == ["+OK"]
        run("docker", "kill", *(f"{PROJECT}-{pod}" for pod in PODS))
        for pod in PODS:
            shutil.rmtree(pods.volume(pod))
            pods.volume(pod)
        pods.start()
        until("the backup is restored", lambda: pods.redis("resp", "GET m") == ["v"])
        check_entries("after the loss of all data volumes")


# The tools and the steps of each part.
PARTS = {
    "templates": (
        ["helm"],
        [
            bad_values_are_rejected,
            schema_covers_every_value,
            reused_values_of_the_release_get_the_new_defaults,
            pre_stop_leaves_time_for_the_snapshot,
            ports_match_the_listeners_of_the_node,
            names_are_announced_only_for_tls_or_on_request,
            services_declare_their_protocols,
            volume_too_small_for_a_snapshot_is_reported,
            snapshots_are_on_by_default,
            new_volumes_are_sized_from_the_memory,
            upgrade_keeps_the_volumes_and_the_snapshots,
            template_keeps_the_volumes_and_refuses_small_ones,
            readiness_outlasts_a_slow_election,
            stopped_release_remembers_its_size,
            pod_has_one_temporary_directory,
            hooks_reach_the_first_pod_and_are_no_nodes,
            hook_passes_before_an_installation,
            primary_service_selects_the_label_of_the_sidecar,
            only_the_sidecar_may_patch_and_only_its_release,
            values_reach_their_objects,
        ],
    ),
    "api": (["helm", "etcd", "kube-apiserver", "kubectl"], [release_upgrades_on_an_api_server]),
    "pods": (["helm", "docker"], [pods_serve_every_port_and_keep_their_entries]),
}


def main(binary, *names):
    with tempfile.TemporaryDirectory() as work:
        for name in names or PARTS:
            tools, steps = PARTS[name]
            if missing := [it for it in tools if not shutil.which(it)]:
                assert not names, f"{name} needs {missing}"
                print(f"skip {name}: needs {', '.join(missing)}")
                continue
            for step in steps:
                step(Path(work), Path(binary).resolve())
                print(f"ok   {step.__name__}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
