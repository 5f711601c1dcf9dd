"""Three nodes with disks and peer links of their own, and the partial failures that they can have.

The caller must be in private mount and network namespaces.
"""

import contextlib
import errno
import queue
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from brokers import Ringhold
from cluster import AppNode, copy
from nodes import HOST, wait_until

# The first node's ports. They can be fixed, because the network is private.
PEER_PORT, LINK_PORT, RESP_PORT = 7100, 7200, 7300
DISK_BYTES = 16 << 20
FAULT_SECONDS = 8


class Link:
    """A proxy before a peer port that delays what the node receives. Not every kernel has netem."""

    def __init__(self, stack: contextlib.ExitStack, idx: int) -> None:
        self.delay_seconds = 0.0
        self.listener = socket.create_server((HOST, LINK_PORT + idx))
        stack.callback(self.listener.close)
        stack.callback(self.listener.shutdown, socket.SHUT_RDWR)
        threading.Thread(target=self.accept, args=[PEER_PORT + idx], daemon=True).start()

    def accept(self, port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                peer = self.listener.accept()[0]
                threading.Thread(target=self.serve, args=[peer, port], daemon=True).start()

    def serve(self, peer: socket.socket, port: int) -> None:
        chunks: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

        def receive() -> None:
            with contextlib.suppress(OSError):
                while data := peer.recv(65536):
                    chunks.put((time.monotonic() + self.delay_seconds, data))
            chunks.put((0, b""))

        with contextlib.suppress(OSError), peer, socket.create_connection((HOST, port)) as node:
            node.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=receive, daemon=True).start()
            threading.Thread(target=copy, args=[node, peer, lambda _: None], daemon=True).start()
            while (chunk := chunks.get())[1]:
                time.sleep(max(0, chunk[0] - time.monotonic()))
                node.sendall(chunk[1])
            node.shutdown(socket.SHUT_RDWR)


class FaultyCluster(Ringhold):
    """With `has_links`, peers connect through a Link, which hides that a process has exited."""

    def __init__(
        self, stack: contextlib.ExitStack, exe: str, logs: Path, *, has_links: bool
    ) -> None:
        self.stack, self.exe, self.logs = stack, exe, logs
        self.disks = [stack.enter_context(small_disk()) for _ in range(3)]
        self.links = [Link(stack, idx) for idx in range(3) if has_links]
        self.nodes = [self.start(idx) for idx in range(3)]
        self.await_settled()

    def start(self, idx: int) -> AppNode:
        seeds = ",".join(f"{HOST}:{PEER_PORT + it}" for it in range(3))
        flags = ["--join", seeds, "--bootstrap-expect", "3", "--data-dir", str(self.disks[idx])]
        if self.links:
            flags += ["--announce-peer", f"{HOST}:{LINK_PORT + idx}"]
        ports = {"peer": PEER_PORT + idx, "resp": RESP_PORT + idx}
        return AppNode(self.stack, f"n{idx}", self.logs, ports).start(self.exe, *flags)

    def restart(self, idx: int) -> None:
        self.nodes[idx] = self.start(idx)
        self.await_settled()

    def await_settled(self) -> None:
        wait_until("the cluster has settled", lambda: all(it.is_settled(3) for it in self.nodes))
        self.ports = [node.port("resp") for node in self.nodes]

    def await_problem(self, code: str) -> None:
        wait_until(f"health reports {code}", lambda: code in self.problems())

    def problems(self) -> list[str]:
        return [it["code"] for it in self.nodes[0].get("/v1/cluster/health")["problems"]]


@contextlib.contextmanager
def small_disk() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["mount", "-t", "tmpfs", f"-osize={DISK_BYTES}", "disk", folder], check=True)
        try:
            yield Path(folder)
        finally:
            subprocess.run(["umount", folder], check=True)


def stall(nodes: list[AppNode], seconds: float) -> None:
    for node in nodes:
        node.process.send_signal(signal.SIGSTOP)
    time.sleep(seconds)
    for node in nodes:
        node.process.send_signal(signal.SIGCONT)


def filter_peer_port(cluster: FaultyCluster, rule: str) -> None:
    """Applies an nftables rule to the packets for the peer port of the queues' primary."""
    rule = f"tcp dport {PEER_PORT + cluster.primary_idx()} {rule}"
    table = f"table ip faults {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"
    subprocess.run(["nft", table], check=True)
    try:
        time.sleep(FAULT_SECONDS)
    finally:
        subprocess.run(["nft", "delete table ip faults"], check=True)


def full_disk(cluster: FaultyCluster) -> None:
    for disk in cluster.disks:
        try:
            (disk / "filler").write_bytes(bytes(DISK_BYTES))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
    for _ in range(2):
        stall([cluster.nodes[cluster.primary_idx()]], 2)
        cluster.await_settled()
    cluster.await_problem("disk-full")
    for disk in cluster.disks:
        (disk / "filler").unlink()


def older_log(cluster: FaultyCluster) -> None:
    # A new leader would not remember which entries the voter had, so the leader must stay.
    idx = [node.get("/v1/node")["role"] for node in cluster.nodes].index("voter")
    log = cluster.disks[idx] / "meta"
    older = log.read_bytes()
    stall([cluster.nodes[idx]], 2)
    cluster.await_settled()
    cluster.kill(idx)
    log.write_bytes(older)
    cluster.restart(idx)
    wait_until("the voter has caught up", lambda: log.read_bytes() != older)


def delay(cluster: FaultyCluster) -> None:
    link = cluster.links[cluster.primary_idx()]
    link.delay_seconds = 0.3
    time.sleep(FAULT_SECONDS)
    link.delay_seconds = 0


def stall_all(cluster: FaultyCluster) -> None:
    def repeat(idx: int) -> None:
        for _ in range(FAULT_SECONDS):
            stall([cluster.nodes[idx]], 0.6 + 0.15 * idx)
            time.sleep(0.4)

    threads = [threading.Thread(target=repeat, args=[idx]) for idx in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


# Each function returns once its fault has ended.
FAULTS: dict[str, Callable[[FaultyCluster], None]] = {
    "full-disk": full_disk,
    "older-log": older_log,
    "delay": delay,
    "large-packets": lambda it: filter_peer_port(it, "meta length > 600 drop"),
    "firewall": lambda it: filter_peer_port(it, "reject with tcp reset"),
    "stall": lambda it: stall([it.nodes[it.primary_idx()]], 1.5),
    "stall-all": stall_all,
}
