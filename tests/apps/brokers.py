"""The replicated servers that queue_failover.py compares."""

import contextlib
import random
import subprocess
import tempfile
import time
from typing import Protocol

from cluster import cluster
from nodes import HOST, free_port, send, spawn, wait_until


class Broker(Protocol):
    def port(self) -> int:
        """Returns the port that a new connection should use."""

    def primary_idx(self) -> int:
        """Returns the index of the node that is the primary of the queues."""

    def replace(self, idx: int) -> None:
        """Kills a node, starts an empty one, and waits until redundancy is restored."""


class Ringhold:
    """Three nodes. Each connection goes to a random running node."""

    def __init__(self, stack: contextlib.ExitStack, exe: str) -> None:
        self.exe = exe
        self.nodes = stack.enter_context(cluster(exe, 3))
        self.ports = [node.port("resp") for node in self.nodes]

    def port(self) -> int:
        return random.choice(self.ports)

    def primary_idx(self) -> int:
        reply: list[str] = []

        def has_address() -> bool:
            """A node names none during an election."""
            reply[:] = send(self.ports[0], "SENTINEL GET-MASTER-ADDR-BY-NAME db2").split()
            return reply[0] == "*2"

        wait_until("a node is named", has_address)
        port = int(reply[4])
        (idx,) = [idx for idx, node in enumerate(self.nodes) if node.port("resp") == port]
        return idx

    def replace(self, idx: int) -> None:
        self.kill(idx)
        self.restart(idx)

    def kill(self, idx: int) -> None:
        victim = self.nodes[idx]
        others = [node for node in self.nodes if node is not victim]
        self.ports = [node.port("resp") for node in others]
        victim.kill()
        wait_until("the node is dead", lambda: not any(node.is_settled(3) for node in others))

    def restart(self, idx: int) -> None:
        self.restart_with(idx)

    def restart_with(self, idx: int, *flags: str) -> None:
        victim = self.nodes[idx]
        peers = ",".join(it.address("peer") for it in self.nodes if it is not victim)
        victim.ports |= {listener: victim.port(listener) for listener in ("peer", "resp")}
        victim.start(self.exe, "--join", peers, *flags)
        wait_until("the cluster has settled", lambda: all(it.is_settled(3) for it in self.nodes))
        self.ports = [node.port("resp") for node in self.nodes]


class Valkey:
    """A primary and a replica, which is promoted at once: Sentinel without its detection delay.

    With `lag_seconds`, replication stops that long before the primary is killed.
    """

    def __init__(self, stack: contextlib.ExitStack, lag_seconds: float = 0) -> None:
        self.stack, self.lag_seconds = stack, lag_seconds
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.primary = self.start()
        self.replica = self.start_replica()

    def port(self) -> int:
        return self.primary

    def primary_idx(self) -> int:
        return 0

    def replace(self, idx: int) -> None:
        if idx == self.primary_idx():
            if self.lag_seconds:
                send(self.replica, "REPLICAOF NO ONE")
                time.sleep(self.lag_seconds)
            self.kill(self.primary)
            # The replica notices the closed link only after reading all that was sent to it.
            wait_until(
                "the link is down", lambda: "link_status:up" not in replication(self.replica)
            )
            send(self.replica, "REPLICAOF NO ONE")
            self.primary = self.replica
        else:
            self.kill(self.replica)
        self.replica = self.start_replica()

    def start(self) -> int:
        port = free_port()
        args = ["valkey-server", "--bind", HOST, "--port", str(port), "--save", ""]
        self.processes[port] = spawn(
            self.stack,
            [*args, "--repl-diskless-sync-delay", "0"],
            cwd=self.stack.enter_context(tempfile.TemporaryDirectory()),
            stdout=subprocess.DEVNULL,
        )
        wait_until("Valkey has started", lambda: "role:" in replication(port))
        return port

    def start_replica(self) -> int:
        port = self.start()
        send(port, f"REPLICAOF {HOST} {self.primary}")
        wait_until(
            "the replica acknowledges writes",
            lambda: ":1" in send(self.primary, "SET probe 1", "WAIT 1 100"),
        )
        return port

    def kill(self, port: int) -> None:
        self.processes[port].kill()
        self.processes[port].wait()


def replication(port: int) -> str:
    """Returns a server's replication status, or an empty string if it does not listen yet."""
    try:
        return send(port, "INFO replication")
    except ConnectionRefusedError:
        return ""
