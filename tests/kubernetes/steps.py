"""Operates the chart as docs/guide/kubernetes.md says, and reads every key after each step.

Usage, inside the container of run.py: steps.py [STEP...]
"""

import contextlib
import json
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait

from harness import run

import cluster
from cluster import await_deletion, await_rollout, helm_upgrade, in_pod, pods, wait_until
from ledger import Connection, Ledger, under_load

PODS = ["ringhold-0", "ringhold-1", "ringhold-2"]
# About 40% of the memory, so that two nodes can hold all replicas.
KEY_COUNT = 4000
# The defaults of the preStop hook.
PAUSE_SECONDS = 5
WAIT_SECONDS = 120
FAILED_HOOKS = "--field-selector=reason=FailedPreStopHook"


def resolves(name: str) -> bool:
    with contextlib.suppress(socket.gaierror):
        return bool(socket.gethostbyname(name))
    return False


def pod_ids() -> set[str]:
    return {it["metadata"]["uid"] for it in pods().values()}


def pods_in_service() -> set[str]:
    slices = cluster.get("endpointslices", "--selector=kubernetes.io/service-name=ringhold")
    endpoints = [it for part in slices["items"] for it in part["endpoints"] or []]
    return {it["targetRef"]["name"] for it in endpoints if it["conditions"]["ready"]}


def check_pre_stop_hooks() -> None:
    failed = cluster.get("events", FAILED_HOOKS)["items"]
    assert not failed, failed


def await_healthy(ledger: Ledger, node_count: int) -> None:
    """Waits until that many nodes share the slots, and the health report has no problem."""
    await_rollout()

    def is_healthy() -> bool:
        text = in_pod(PODS[0], "status", "--json")
        (cluster.LOGS / "status.json").write_text(text)
        status = json.loads(text)
        primaries = [it["primaries"] for it in status["cluster"]["nodes"] if it["primaries"]]
        if not ledger.is_tls:
            announced = {it["resp"][0] for it in status["cluster"]["nodes"] if it["primaries"]}
            if announced != {f"{it['status'].get('podIP')}:7379" for it in pods().values()}:
                return False
        counts = {len(primaries), len(status["cluster"]["nodes"])}
        is_settled = counts == {node_count} and not status["cluster"]["moving"]
        return is_settled and status["overview"]["health"]["status"] == "ok"

    wait_until("the cluster is healthy", is_healthy)


def install(ledger: Ledger) -> None:
    helm_upgrade()
    await_healthy(ledger, 3)
    wait_until("the service has a name", lambda: resolves(cluster.SERVICE))
    ledger.add(KEY_COUNT)


def other_ports(ledger: Ledger) -> None:
    key = next(iter(ledger.values))
    with contextlib.closing(Connection(port=26379)) as sentinel:
        [[host, port]] = sentinel.send("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
    assert host in [it["status"]["podIP"] for it in pods().values()], host
    with contextlib.closing(Connection(host, int(port))) as primary:
        assert not ledger.wrong(primary, [key])
    with socket.create_connection((cluster.SERVICE, 11211), 30) as memcached:
        login = f"default {cluster.PASSWORD}"
        memcached.sendall(f"set auth 0 0 {len(login)}\r\n{login}\r\nget {key}\r\nquit\r\n".encode())
        stored, _, value, end = memcached.makefile().read().splitlines()
    assert (stored, {value}, end) == ("STORED", ledger.values[key], "END")


def upgrade(ledger: Ledger) -> None:
    before = pod_ids()
    with under_load(ledger) as load:
        helm_upgrade("podAnnotations.step=upgrade")
        await_healthy(ledger, 3)
    assert not before & pod_ids(), "a pod was not replaced"
    assert "ConnectionRefusedError" not in load.errors, "the service used a pod that had stopped"


def upgrade_with_a_pod_down(ledger: Ledger) -> None:
    """An update begins with the last pod, even if the first one is down."""
    first, last = cluster.process_id(PODS[0]), cluster.process_id(PODS[2])
    with under_load(ledger):
        os.kill(first, signal.SIGSTOP)
        run("kubectl", "wait", "--for=condition=Ready=false", "pod", PODS[0], "--timeout=120s")
        helm_upgrade("podAnnotations.step=down")
        wait_until("the update begins", lambda: "deletionTimestamp" in pods()[PODS[2]]["metadata"])
        time.sleep(3 * PAUSE_SECONDS)
        assert cluster.process_id(PODS[2]) == last
        assert in_pod(PODS[2], "node", "ready") == "ready", "the hook did not hold the pod back"
        assert PODS[2] not in pods_in_service(), "a deleted pod waits for its readiness probe"
        os.kill(first, signal.SIGKILL)
        await_healthy(ledger, 3)


def scale_to_five_and_back(ledger: Ledger) -> None:
    before = pod_ids()
    with under_load(ledger):
        helm_upgrade("nodes=5")
        await_healthy(ledger, 5)
        helm_upgrade("nodes=3")
        await_healthy(ledger, 3)
        # Each rollback returns to the size before the last change.
        for count in 5, 3:
            run("helm", "rollback", "ringhold")
            await_healthy(ledger, count)
    assert pod_ids() == before, "scaling restarted a pod"


def interrupt_a_shrink(ledger: Ledger) -> None:
    """Helm times out during the move. The change is first abandoned, and then repeated."""
    for count in 3, 2:
        in_pod(PODS[0], "cluster", "set", "transfer_rate=64KiB")
        cluster.check_failed_upgrade("nodes=2", "pre-upgrade hooks failed", "--timeout=2s")
        wait_until("the drain begins", lambda: "draining" in in_pod(PODS[0], "node", "list"))
        with ThreadPoolExecutor() as pool:
            second = pool.submit(helm_upgrade, f"nodes={count}")
            wait([second], timeout=4 * PAUSE_SECONDS)
            in_pod(PODS[0], "cluster", "set", "transfer_rate=64MiB")
            second.result()
        await_healthy(ledger, count)
    # A removed name returns as a standby.
    in_pod(PODS[0], "node", "remove", PODS[2], "--dead")
    helm_upgrade("nodes=3")
    await_healthy(ledger, 3)


def scale_to_one_and_back(ledger: Ledger) -> None:
    with under_load(ledger):
        helm_upgrade("nodes=1")
        await_healthy(ledger, 1)
        helm_upgrade("nodes=3")
        await_healthy(ledger, 3)
    check_pre_stop_hooks()
    # The remaining pod restarts too, so it must first get the others' votes.
    helm_upgrade("nodes=1,podAnnotations.step=one")
    await_healthy(ledger, 1)
    # The stop of a single node never counts as safe.
    run("kubectl", "delete", "events", f"{FAILED_HOOKS},involvedObject.name={PODS[0]}")
    helm_upgrade("nodes=3")
    await_healthy(ledger, 3)


def turn_on_tls(ledger: Ledger) -> None:
    with under_load(ledger) as load:
        load.tries_both = True
        helm_upgrade("tls.secretName=tls")
        await_rollout()
    ledger.is_tls = True
    await_healthy(ledger, 3)
    with contextlib.closing(Connection(port=26379, is_tls=True)) as sentinel:
        [[host, port]] = sentinel.send("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
    assert host.endswith(cluster.PEERS), host
    wait_until("the pod has a name", lambda: resolves(host))
    with contextlib.closing(Connection(host, int(port), is_tls=True)) as primary:
        assert not ledger.wrong(primary, list(ledger.values)[:1])


def eviction(ledger: Ledger) -> None:
    """Evicts two pods as fast as the disruption budget allows."""
    before = pod_ids()
    with under_load(ledger) as load:
        drain = ["kubectl", "drain", "machine", "--pod-selector=app.kubernetes.io/name=ringhold"]
        assert PODS[0] in run(*drain, "--dry-run=client")
        wait_until("the first pod is evicted", lambda: cluster.evict(PODS[0]).returncode == 0)
        assert "disruption budget" in cluster.evict(PODS[1]).stderr
        wait_until("the second pod is evicted", lambda: cluster.evict(PODS[1]).returncode == 0)
        wait_until("both are gone", lambda: len(before & pod_ids()) == 1)
        await_healthy(ledger, 3)
    assert "ConnectionRefusedError" not in load.errors, "the service used a pod that had stopped"


def scheduled_backup(ledger: Ledger) -> None:
    before = set(cluster.BACKUPS.glob("*.backup"))
    wait_until("a backup is written", lambda: set(cluster.BACKUPS.glob("*.backup")) - before)
    newest = max(set(cluster.BACKUPS.glob("*.backup")) - before)
    report = in_pod(PODS[1], "restore", "--check", "--json", f"/var/backups/ringhold/{newest.name}")
    assert json.loads(report)["entries"] == len(ledger.values), report
    in_pod(PODS[1], "backup", "/tmp/manual.backup")


def stop_all(*command: str) -> None:
    started = time.monotonic()
    run(*command)
    await_deletion(*PODS)
    seconds = time.monotonic() - started
    print(f"     all pods stopped in {seconds:.0f} s")
    assert seconds < WAIT_SECONDS, "a hook waited for pods that were stopping too"


def scale_a_full_cache_to_zero(ledger: Ledger) -> None:
    ledger.add(3 * KEY_COUNT)
    evicted = ledger.all_wrong()
    assert evicted, "the cache is not full"
    for key in evicted:
        del ledger.values[key]
    ledger.verify()
    cluster.check_failed_upgrade("nodes=2", "would need about")
    stop_all(*cluster.upgrade_command("nodes=0"))
    cluster.check_failed_upgrade("nodes=2", "the cluster must be running")
    helm_upgrade("nodes=3")
    await_healthy(ledger, 3)


def upgrade_a_stopped_cluster(ledger: Ledger) -> None:
    stop_all(*cluster.upgrade_command("nodes=0"))
    helm_upgrade("podAnnotations.step=stopped")
    assert not pods(), "an upgrade started the cluster"
    helm_upgrade("nodes=3")
    await_healthy(ledger, 3)


def uninstall() -> None:
    stop_all("helm", "uninstall", "ringhold")
    check_pre_stop_hooks()


STEPS: list[Callable[[Ledger], None]] = [
    other_ports,
    upgrade,
    upgrade_with_a_pod_down,
    scale_to_five_and_back,
    interrupt_a_shrink,
    turn_on_tls,
    scale_to_one_and_back,
    eviction,
    scheduled_backup,
    scale_a_full_cache_to_zero,
    upgrade_a_stopped_cluster,
]


def main(*names: str) -> None:
    known = [it.__name__ for it in STEPS]
    assert set(names) <= set(known), f"the steps are {', '.join(known)}"
    cluster.prepare()
    threading.Thread(target=cluster.keep_pod_logs, daemon=True).start()
    ledger = Ledger()
    try:
        for step in [install, *(it for it in STEPS if not names or it.__name__ in names)]:
            started = time.monotonic()
            print(f"{time.strftime('%X')} {step.__name__}")
            step(ledger)
            ledger.verify()
            print(f"ok   {len(ledger.values)} keys after {time.monotonic() - started:.0f} s")
        print(f"{time.strftime('%X')} uninstall")
        uninstall()
    finally:
        cluster.save_state()


if __name__ == "__main__":
    main(*sys.argv[1:])
