"""Runs commands and Ringhold nodes on loopback."""

import contextlib
import json
import socket
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, Self

import nodes
from nodes import HOST, LISTENERS, Node

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT_SECONDS = 180

wait_until = partial(nodes.wait_until, seconds=TIMEOUT_SECONDS, poll_seconds=0.1)


def run(*words: str | Path, **options: Any) -> str:
    """Runs a command that must succeed, and returns its output."""
    done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, (
        f"{words} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    )
    return str(done.stdout).strip()


def succeeds(*words: str) -> bool:
    return subprocess.run(words, capture_output=True, check=False).returncode == 0


def build_image(folder: Path, exe: Path, tag: str) -> None:
    """Builds the last stage of the Dockerfile around a binary."""
    run(ROOT / "deploy/rootfs.sh", exe, folder / "image/out")
    _, stage = (ROOT / "deploy/Dockerfile").read_text().split("FROM scratch")
    (folder / "image/Dockerfile").write_text("FROM scratch" + stage.replace("--from=build ", ""))
    run("docker", "build", "--tag", tag, folder / "image")


def free_ports(first: int) -> Iterator[int]:
    """Yields ports below the ephemeral range, which stay free while their node restarts."""
    for port in range(first, first + 1000):
        with contextlib.suppress(OSError):
            socket.create_server((HOST, port)).close()
            yield port


PORTS = free_ports(24000)


class ReleaseNode(Node):
    """A server of any release, which keeps its addresses across restarts."""

    COMMAND = ("serve", "--threads", "1")
    TIMEOUT_SECONDS = TIMEOUT_SECONDS

    def __init__(
        self, stack: contextlib.ExitStack, name: str, folder: Path, ports: Iterator[int] = PORTS
    ) -> None:
        super().__init__(stack, name, folder, {listener: next(ports) for listener in LISTENERS})

    def start(self, exe: str | Path, *flags: str | Path) -> Self:
        """Starts the server, and waits until it is ready."""
        return super().start(exe, *flags).await_ready()

    def port(self, listener: str) -> int:
        return self.ports[listener]

    def is_ready(self) -> bool:
        with contextlib.suppress(ConnectionError):
            # Version 0.0.0 reports that it is ready even before it has joined.
            return super().is_ready() and self.request("GET", "/v1/cluster")[0] == 200
        return False

    def json(self, path: str, method: str = "GET", body: object = None) -> Any:
        status, text = self.request(method, path, json.dumps(body) if body else None)
        assert status < 300, f"{method} {path}: {status} {text!r}"
        return json.loads(text or "null")

    def resp(self, *commands: str) -> list[str]:
        """Sends inline commands on a new connection, and returns the lines of their replies."""
        return self.send(*commands).splitlines()[:-1]
