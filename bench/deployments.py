"""Starts the two sides of a comparison, with default settings and threads."""

import contextlib
import subprocess
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from nodes import HOST, Node, free_port, send, spawn, wait_until


class Servers(NamedTuple):
    pids: list[int]
    # The ports that the clients use, by listener.
    ports: dict[str, int]

    def cpu_ns(self) -> int:
        # The ID of a process's CPU clock, as clock_getcpuclockid(3) computes it on Linux.
        return sum(time.clock_gettime_ns(~pid << 3 | 2) for pid in self.pids)


def start_nodes(stack: contextlib.ExitStack, exe: str, count: int, is_logged: bool = False) -> list[Node]:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    flags = ["--memory", "512MiB", "--write-log", "protected" if is_logged else "off"]
    nodes: list[Node] = []
    for idx in range(count):
        node = Node(stack, f"n{idx}", folder, {"memcached": 0, "peer": free_port()})
        nodes.append(node.start(exe, *flags, *(nodes[0].join_flags() if nodes else [])).await_ready())
    if count > 1:
        wait_until("all nodes are up", lambda: f"All {count} nodes are up" in nodes[0].cli("status").stdout)
    return nodes


def gather(nodes: list[Node]) -> Node:
    """Sends a plain client's requests until the database is together. Returns the node that Sentinel names."""

    def is_together() -> bool:
        nodes[0].send(*(f"MSET a{idx} 1 b{idx} 2" for idx in range(500)))
        return "is together" in nodes[0].cli("status").stdout

    if len(nodes) > 1:
        wait_until("the database has gathered", is_together)
    address = nodes[0].send("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").split()
    return next(node for node in nodes if str(node.port("resp")) in address)


def through(entry: Node, nodes: list[Node]) -> Servers:
    ports = {listener: entry.port(listener) for listener in ("resp", "resp-cluster", "http", "memcached")}
    return Servers([node.process.pid for node in nodes], ports)


def start_valkey_server(stack: contextlib.ExitStack, port: int, *flags: str) -> int:
    """Returns the process ID. The server has a configuration file because a Sentinel needs one."""
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    config = Path(folder, "valkey.conf")
    config.write_text(f"bind {HOST}\nport {port}\n")
    return spawn(stack, ["valkey-server", config, *flags], stdout=subprocess.DEVNULL, cwd=folder).pid


def start_valkey(stack: contextlib.ExitStack, count: int, is_logged: bool = False) -> Servers:
    """Starts a primary, and a replica if `count` is above one."""
    ports = [free_port() for _ in range(min(count, 2))]
    flags = ["--save", "", "--repl-diskless-sync-delay", "0", "--appendonly", "yes" if is_logged else "no"]
    pids = [start_valkey_server(stack, ports[0], *flags)]
    pids += [start_valkey_server(stack, port, *flags, "--replicaof", HOST, str(ports[0])) for port in ports[1:]]
    role = "connected" if count > 1 else "master"
    wait_until("Valkey is ready", lambda: role in send(ports[-1], "ROLE"), ignoring=(OSError,))
    return Servers(pids, {"resp": ports[0]})
