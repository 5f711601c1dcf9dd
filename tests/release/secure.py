"""Turns on the cluster secret, TLS and passwords in a running cluster, as docs/guide/security.md
describes, while clients write to every node. No request may fail.

Usage: secure.py BINARY
"""

import contextlib
import secrets
import socket
import ssl
import sys
import tempfile
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any

from harness import ROOT, TIMEOUT_SECONDS, ReleaseNode, run, wait_until
from load import Load
from nodes import HOST

PASSWORD = secrets.token_hex(32)
SECURE = [
    "--secret-file=secret",
    "--password-file=password",
    "--tls-cert-file=certificates/node.pem",
    "--tls-key-file=certificates/node.key",
]
OPTIONAL = "--allow-without=secret,tls,password"
METRICS = ("ringhold_anonymous_requests_total ", "ringhold_plain_text_received_bytes_total ")


class SecureConnection(HTTPSConnection):
    def endheaders(self, *args: Any, **options: Any) -> None:
        self.putheader("Authorization", f"Bearer {PASSWORD}")
        super().endheaders(*args, **options)


class SecuredNode(ReleaseNode):
    """A node whose clients use TLS and the password once they have a context."""

    context: ssl.SSLContext | None = None

    def connect_http(self) -> HTTPConnection:
        if not self.context:
            return super().connect_http()
        port = self.ports["http"]
        return SecureConnection(HOST, port, timeout=TIMEOUT_SECONDS, context=self.context)

    def connect(self, listener: str = "resp") -> socket.socket:
        connection = super().connect(listener)
        if self.context:
            connection = self.context.wrap_socket(connection, server_hostname=HOST)
            connection.sendall(f"AUTH {PASSWORD}\r\n".encode())
            assert connection.recv(5) == b"+OK\r\n"
        return connection

    def unsecured_use(self) -> list[int]:
        lines = self.request("GET", "/metrics")[1].decode().splitlines()
        return [int(it.split()[1]) for it in lines if it.startswith(METRICS)]


def start(node: ReleaseNode, nodes: list[ReleaseNode], exe: Path, *flags: str) -> None:
    others = [f"{HOST}:{it.ports['peer']}" for it in nodes if it.has_started and it is not node]
    node.start(exe, *(["--join", ",".join(others)] if others else []), *flags)


def restart_all(nodes: list[ReleaseNode], exe: Path, *flags: str) -> Load:
    """Restarts one node after another under load, and returns the stopped load."""
    load = Load(nodes)
    try:
        for node in nodes:
            with load.restarting(node):
                node.stop()
                start(node, nodes, exe, *flags)
    finally:
        load.stop()
    assert not load.failures, load.failures
    print(f"{2 * load.rounds.total()} requests, none failed", flush=True)
    return load


def check_and_reset(node: ReleaseNode, load: Load) -> None:
    values = node.resp(*(f"GETDEL {key}" for key in load.counters))[1::2]
    assert values == [str(count) for count in load.counters.values()]


def check_refusals(node: SecuredNode, exe: Path, folder: Path) -> None:
    with socket.create_connection((HOST, node.ports["resp"]), TIMEOUT_SECONDS) as plain:
        plain.sendall(b"PING\r\n")
        assert b"requires TLS" in plain.recv(100)
    anonymous = HTTPSConnection(HOST, node.ports["http"], context=node.context)
    anonymous.request("GET", "/v1/keys/k")
    assert anonymous.getresponse().status == 401
    with contextlib.ExitStack() as stack, contextlib.suppress(AssertionError):
        stranger = ReleaseNode(stack, "stranger", folder)
        start(stranger, [node], exe)
    assert "the cluster secret does not match" in stranger.log.read_text()


def secure(exe: Path, folder: Path, stack: contextlib.ExitStack) -> None:
    run(ROOT / "tests/tls/certificates", folder / "certificates")
    (folder / "secret").write_text(secrets.token_hex(32))
    (folder / "password").write_text(PASSWORD)
    secured = [SecuredNode(stack, name, folder) for name in "abc"]
    nodes: list[ReleaseNode] = [*secured]
    for node in nodes:
        start(node, nodes, exe)
    wait_until("all nodes are ready", lambda: all(node.is_ready() for node in nodes))
    load = restart_all(nodes, exe, *SECURE, OPTIONAL)

    for node in secured:
        node.context = ssl.create_default_context(cafile=folder / "certificates/ca.pem")
    before = [node.unsecured_use() for node in secured]
    assert all(len(it) == len(METRICS) and min(it) > 0 for it in before), before
    for node in nodes:
        assert node.resp("PING") == ["+PONG"]
    check_and_reset(nodes[0], load)
    assert [node.unsecured_use() for node in secured] == before

    check_and_reset(nodes[1], restart_all(nodes, exe, *SECURE))
    check_refusals(secured[0], exe, folder)
    print("the cluster is secured, and no write was lost", flush=True)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        try:
            secure(Path(sys.argv[1]).resolve(), Path(folder), stack)
        except Exception:
            for log in sorted(Path(folder).glob("*.log")):
                print(f"== {log.name}\n{log.read_text()}")
            raise


if __name__ == "__main__":
    main()
