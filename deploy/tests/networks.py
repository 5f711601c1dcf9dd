#!/usr/bin/env python3
"""Checks the guides' deployments on difficult networks.

    deploy/tests/networks.py BINARY

Names have only IPv6 addresses, an address comes late, and a machine behind HAProxy dies. It needs
user namespaces, iproute2 and HAProxy.
"""

import configparser
import contextlib
import os
import re
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from init import HOSTS, Deployment, build_network, run, until

ROOT = Path(__file__).resolve().parents[2]


def start(stack, *args):
    process = stack.enter_context(subprocess.Popen(args, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
    stack.callback(process.kill)
    return process


def check_ipv6_and_late_address(binary, work, stack):
    names = [f"cache-{number}.test" for number in range(3)]
    (work / "hosts").write_text("".join(f"fd00::1{number} {name}\n" for number, name in enumerate(names)))
    run("mount", "--bind", work / "hosts", "/etc/hosts")
    run("ip", "address", "add", "fd00::99/64", "dev", "lan", "nodad")
    deployment = Deployment(binary, work)
    directories = ["--config-dir", work / "etc", "--data-dir", work / "var"]
    run(binary, "init", *names, "--for", "cache", "--dir", deployment.files, *directories)
    for number, (host, name) in enumerate(zip(HOSTS, names)):
        (deployment.files / name).rename(deployment.files / host)
        run("ip", "-n", host, "address", "add", f"fd00::1{number}/64", "dev", "eth0", "nodad")
        start(stack, *deployment.on(host, "serve", "--memory", "64MiB", "--threads", "1"))
    deployment.await_health(3)
    print("ok   names with only IPv6 addresses form a cluster")

    unit = configparser.ConfigParser(strict=False, interpolation=None)
    unit.read(ROOT / "deploy/debian/ringhold.service")
    late = [binary, "serve", "--resp", "10.0.0.77:7379", "--insecure", "--data-dir", work / "late"]
    status = subprocess.run(late, capture_output=True, timeout=60, check=False).returncode
    assert status != 0 and str(status) not in unit["Service"].get("RestartPreventExitStatus", "").split()
    assert unit["Service"]["Restart"] in ("always", "on-failure")
    assert unit["Unit"]["StartLimitIntervalSec"] == "0"
    print("ok   the unit keeps restarting a node whose address is missing")


def check_haproxy(binary, work, stack):
    seeds = ",".join(f"{host}:7381" for host in HOSTS[:3])
    for host in HOSTS[:3]:
        listeners = ["--resp", f"{host}:7379", "--http", f"{host}:7380", "--peer", f"{host}:7381"]
        cluster = ["--node", host, "--join", seeds, "--bootstrap-expect", "3", "--data-dir", work / host]
        flags = ["--insecure", "--memory", "64MiB", "--threads", "1", *listeners, *cluster]
        start(stack, "ip", "netns", "exec", host, binary, "serve", *flags)
    for host in HOSTS[:3]:
        until("the node is ready", lambda host=host: run(binary, "node", "ready", "--endpoint", f"http://{host}:7380"))
    guide = (ROOT / "docs/guide/connecting.md").read_text()
    (work / "haproxy.cfg").write_text(re.search(r"```text\n(defaults.*?)```", guide, re.DOTALL)[1])
    start(stack, "haproxy", "-db", "-n", "100", "-f", work / "haproxy.cfg")

    client = stack.enter_context(until("HAProxy listens", lambda: socket.create_connection(("127.0.0.1", 7379), 60)))
    client.sendall(b"CLIENT INFO\r\n")
    host = re.search(r"laddr=([\d.]+)", client.recv(9999).decode())[1]
    client.sendall(b"SUBSCRIBE news\r\n")
    assert b"subscribe" in client.recv(9999)
    run("ip", "link", "set", f"v{HOSTS.index(host)}", "nomaster")
    with contextlib.suppress(ConnectionResetError):
        assert client.recv(9999) == b""
    print("ok   HAProxy disconnects the subscriber of a dead machine")


def main():
    if sys.argv[2:] != ["isolated"]:
        os.execvp("unshare", ["unshare", "--map-root-user", "--net", "--mount", sys.executable, "-B", *sys.argv, "isolated"])
    build_network()
    for check in check_ipv6_and_late_address, check_haproxy:
        with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
            check(os.path.abspath(sys.argv[1]), Path(work), stack)


if __name__ == "__main__":
    main()
