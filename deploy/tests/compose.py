#!/usr/bin/env python3
"""Runs deploy/compose.yaml on the local Docker engine and takes it through everyday failures.

    deploy/tests/compose.py BINARY

The image is the last stage of deploy/Dockerfile around BINARY, so no registry is needed. The ports
that compose.yaml publishes must be free.
"""

import http.client
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

DEPLOY = Path(__file__).resolve().parent.parent
PROJECT = f"ringhold-test-{os.getpid()}"
PORTS = {"cache-1": 7380, "cache-2": 7480, "cache-3": 7580}
ALL_PORTS = {**PORTS, "cache-4": 7680}
# A node's published RESP ports, relative to its HTTP port.
RESP, RESP_CLUSTER = -1, 9
KEYS = [f"k{number}" for number in range(500)]
MIB = 1 << 20


def run(*words, **options):
    done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout.strip()


def succeeds(*words):
    found = shutil.which(words[0])
    return found and subprocess.run(words, capture_output=True, check=False).returncode == 0


def until(what, condition, seconds=90):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.1)
    return result


def request(node, method, path, body=None):
    connection = http.client.HTTPConnection("127.0.0.1", ALL_PORTS[node], timeout=10)
    try:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read()
    except (OSError, http.client.HTTPException):
        return 503, b""
    finally:
        connection.close()


def served(node, method, path, body=None):
    """Repeats a request while its slot is failing over."""

    def attempt():
        status, reply = request(node, method, path, body)
        return status < 500 and (status, reply)

    return until(f"{node} serves {method} {path}", attempt)


def write_keys(node, value):
    for key in KEYS:
        assert served(node, "PUT", f"/v1/keys/{key}", value)[0] in (200, 201, 204)


def check_keys(node, value):
    wrong = [key for key in KEYS if served(node, "GET", f"/v1/keys/{key}") != (200, value)]
    assert not wrong, f"{len(wrong)} of {len(KEYS)} keys are lost or stale on {node}"


def cluster(node):
    return json.loads(served(node, "GET", "/v1/cluster?slots=false")[1])


def metric(node, name):
    text = served(node, "GET", "/metrics")[1].decode()
    return int(re.search(f"^{re.escape(name)} ([0-9]+)$", text, re.MULTILINE)[1])


def published(node, offset):
    return "127.0.0.1", ALL_PORTS[node] + offset


def read_reply(stream):
    line = stream.readline().decode().rstrip()
    if line[0] == "*":
        return [read_reply(stream) for _ in range(int(line[1:]))]
    if line[0] == "$":
        return None if line == "$-1" else stream.read(int(line[1:]) + 2)[:-2].decode()
    return int(line[1:]) if line[0] == ":" else line


def redis(address, command):
    assert address in [published(it, offset) for it in ALL_PORTS for offset in (RESP, RESP_CLUSTER)]
    with socket.create_connection(address, timeout=10) as connection:
        connection.sendall(f"{command}\r\n".encode())
        return read_reply(connection.makefile("rb"))


def primaries(node):
    """Returns the addresses that a Redis Cluster client learns from a node."""
    return {tuple(it[2][:2]) for it in redis(published(node, RESP_CLUSTER), "CLUSTER SLOTS")}


def sentinel_master(node):
    reply = redis(published(node, RESP), "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
    return (reply[0], int(reply[1])) if isinstance(reply, list) and reply else None


class Deployment:
    def __init__(self, work, command):
        override = work / "compose.yaml"
        override.write_text(json.dumps({"services": {it: {"image": PROJECT} for it in ALL_PORTS}}))
        self.command = [*command, "-p", PROJECT, "-f", DEPLOY / "compose.yaml", "-f", override]

    def compose(self, *words):
        return run(*self.command, *words, env={**os.environ, "NODE_MEMORY": "256m"})

    def container(self, node):
        labels = [f"project={PROJECT}", f"service={node}"]
        return run("docker", "ps", "-aq", *(f"--filter=label=com.docker.compose.{it}" for it in labels))

    def inspect(self, node):
        return json.loads(run("docker", "inspect", self.container(node)))[0]

    def await_healthy(self, *nodes):
        for node in nodes:
            until(
                f"{node} is healthy",
                lambda node=node: self.inspect(node)["State"]["Health"]["Status"] == "healthy",
            )

    def addresses(self):
        networks = {node: self.inspect(node)["NetworkSettings"]["Networks"] for node in PORTS}
        return {node: it[f"{PROJECT}_default"]["IPAddress"] for node, it in networks.items()}


def comes_up_with_one_command(deployment):
    deployment.compose("up", "-d", "--no-build")
    deployment.await_healthy(*PORTS)
    assert len({cluster(node)["id"] for node in PORTS}) == 1
    write_keys("cache-1", b"first")


def cluster_client_on_the_host_reaches_every_node(_deployment):
    expected = {published(node, RESP_CLUSTER) for node in PORTS}
    until("every node is a primary", lambda: primaries("cache-1") == expected)
    reached = set()

    def get(key):
        address = published("cache-1", RESP_CLUSTER)
        reply = redis(address, f"GET {key}")
        if reply.startswith("-MOVED"):
            host, port = reply.split()[2].split(":")
            address = host, int(port)
            reply = redis(address, f"GET {key}")
        reached.add(address)
        return reply

    for key in KEYS[:50]:
        until(f"{key} is read", lambda key=key: get(key) == "first")
    assert reached == expected


def sentinel_client_on_the_host_follows_a_failover(deployment):
    nodes = {published(node, RESP): node for node in PORTS}
    first = until("a node is named", lambda: sentinel_master("cache-1"))
    assert redis(first, "GET k0") == "first"
    victim = nodes.pop(first)
    run("docker", "kill", deployment.container(victim))
    sentinel = next(iter(nodes.values()))
    second = until("another node is named", lambda: (it := sentinel_master(sentinel)) != first and it)
    until("that node serves", lambda: redis(second, "GET k0") == "first")
    run("docker", "start", deployment.container(victim))
    deployment.await_healthy(victim)


def fourth_node_joins_and_leaves(deployment):
    assert not deployment.container("cache-4"), "a plain `up` starts three nodes"
    deployment.compose("--profile=cache-4", "up", "-d", "--no-build")
    deployment.await_healthy("cache-4")
    until("cache-4 has slots", lambda: published("cache-4", RESP_CLUSTER) in primaries("cache-1"))
    check_keys("cache-4", b"first")
    deployment.compose("exec", "-T", "cache-1", "ringhold", "node", "remove", "cache-4-7380")
    # Docker is restarting the removed node, which can miss SIGTERM then. It holds no entries.
    deployment.compose("stop", "--timeout=1", "cache-4")
    deployment.compose("rm", "--force", "cache-4")
    assert primaries("cache-1") == {published(node, RESP_CLUSTER) for node in PORTS}
    check_keys("cache-1", b"first")


def network_file_announces_container_names(deployment):
    deployment.compose("down")
    deployment.compose("-f", DEPLOY / "compose.network.yaml", "up", "-d", "--no-build")
    deployment.await_healthy(*PORTS)
    until("names are announced", lambda: primaries("cache-1") == {(it, 7389) for it in PORTS})
    assert until("a node is named", lambda: sentinel_master("cache-1")) in [(it, 7379) for it in PORTS]
    check_keys("cache-1", b"second")


def kill_loses_nothing(deployment):
    run("docker", "kill", deployment.container("cache-1"))
    check_keys("cache-2", b"first")
    run("docker", "start", deployment.container("cache-1"))
    deployment.await_healthy("cache-1")
    check_keys("cache-1", b"first")


def rolling_restart_loses_nothing(deployment):
    for node in PORTS:
        deployment.compose("stop", node)
        assert deployment.inspect(node)["State"]["ExitCode"] == 0
        run("docker", "start", deployment.container(node))
        deployment.await_healthy(node)
    check_keys("cache-3", b"first")


def node_that_was_cut_off_serves_no_stale_value(deployment):
    network, container = f"{PROJECT}_default", deployment.container("cache-3")
    run("docker", "network", "disconnect", network, container)
    write_keys("cache-1", b"second")
    ready = ["docker", "exec", container, "ringhold", "node", "ready"]
    until("cache-3 is not ready", lambda: not succeeds(*ready))
    run("docker", "network", "connect", "--alias", "ringhold", network, container)
    check_keys("cache-3", b"second")
    until("every slot is replicated", lambda: cluster("cache-3")["replicated"] == 16384)


def down_and_up_at_new_addresses_keeps_the_entries(deployment):
    assert served("cache-1", "PUT", "/v1/ns/sessions", "{}")[0] in (200, 201)
    cluster_id, before = cluster("cache-1")["id"], deployment.addresses()
    deployment.compose("down")
    # Docker hands out addresses in order, so this gives each node that of another.
    order = sorted(PORTS, key=before.get)
    for node in order[1:] + order[:1]:
        deployment.compose("up", "-d", "--no-build", node)
    deployment.await_healthy(*PORTS)
    assert not before.items() & deployment.addresses().items()
    assert {cluster(node)["id"] for node in PORTS} == {cluster_id}
    check_keys("cache-2", b"second")
    assert served("cache-2", "PUT", "/v1/ns/sessions/keys/k", "v")[0] == 201


def full_cache_stays_within_a_256_mib_limit(deployment):
    def fill(client):
        for number in range(12):
            node = list(PORTS)[client % len(PORTS)]
            assert served(node, "PUT", f"/v1/keys/big-{client}-{number}", bytes(MIB))[0] < 300

    with ThreadPoolExecutor(48) as pool:
        list(pool.map(fill, range(48)))
    for node in PORTS:
        assert metric(node, "ringhold_memory_limit_bytes") <= 96 * MIB
        assert metric(node, 'ringhold_removed_entries_total{cause="evicted"}') > 0
        state = deployment.inspect(node)
        assert state["RestartCount"] == 0 and not state["State"]["OOMKilled"], state["State"]


STEPS = [
    comes_up_with_one_command,
    cluster_client_on_the_host_reaches_every_node,
    sentinel_client_on_the_host_follows_a_failover,
    fourth_node_joins_and_leaves,
    kill_loses_nothing,
    rolling_restart_loses_nothing,
    node_that_was_cut_off_serves_no_stale_value,
    down_and_up_at_new_addresses_keeps_the_entries,
    network_file_announces_container_names,
    full_cache_stays_within_a_256_mib_limit,
]


def build_image(binary, work):
    run(DEPLOY / "rootfs.sh", binary, work / "out")
    dockerfile = (DEPLOY / "Dockerfile").read_text()
    last_stage = dockerfile[dockerfile.index("FROM scratch") :]
    (work / "Dockerfile").write_text(last_stage.replace("--from=build ", ""))
    run("docker", "build", "-t", PROJECT, work)


def main(binary):
    commands = [["docker", "compose"], ["docker-compose"]]
    command = next((it for it in commands if succeeds(*it, "version")), None)
    if not command or not succeeds("docker", "info"):
        print("skip: needs a running Docker engine and Compose")
        return
    with tempfile.TemporaryDirectory() as work:
        build_image(binary, Path(work))
        deployment = Deployment(Path(work), command)
        try:
            for step in STEPS:
                start = time.monotonic()
                step(deployment)
                print(f"ok   {step.__name__} ({time.monotonic() - start:.0f} s)", flush=True)
        except AssertionError:
            print(deployment.compose("logs", "--no-color", "--tail=40"))
            raise
        finally:
            deployment.compose("--profile=cache-4", "down", "--volumes", "--timeout=0")
            run("docker", "rmi", PROJECT)


if __name__ == "__main__":
    main(sys.argv[1])
