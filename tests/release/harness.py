"""Runs commands and Ringhold nodes on loopback."""

import contextlib
import json
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
HOST = "127.0.0.1"
TIMEOUT_SECONDS = 180


def run(*words: str | Path, **options: Any) -> str:
    """Runs a command that must succeed, and returns its output."""
    done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, (
        f"{words} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    )
    return str(done.stdout).strip()


def succeeds(*words: str) -> bool:
    return subprocess.run(words, capture_output=True, check=False).returncode == 0


def wait_until(what: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not is_done():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)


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


class Node:
    """A server that keeps its name and addresses across restarts."""

    def __init__(self, name: str, folder: Path, ports: Iterator[int] = PORTS) -> None:
        self.name = name
        self.log = folder / f"{name}.log"
        self.ports = {kind: next(ports) for kind in ("http", "resp", "resp-cluster", "peer")}
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, exe: str | Path, *flags: str) -> None:
        args = [exe, "serve", "--node", self.name, "--memory", "64MiB", "--threads", "1", *flags]
        args += [f"--{kind}={HOST}:{port}" for kind, port in self.ports.items()]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(args, stdout=log, stderr=log, cwd=self.log.parent)
        wait_until(f"{self.name} is ready", self.is_ready)

    def is_ready(self) -> bool:
        assert self.process and self.process.poll() is None, self.log.read_text()
        with contextlib.suppress(ConnectionError):
            # Version 0.0.0 reports that it is ready even before it has joined.
            return all(self.request("GET", it)[0] == 200 for it in ("/readyz", "/v1/cluster"))
        return False

    def stop(self) -> None:
        assert self.process
        self.process.terminate()
        assert self.process.wait(TIMEOUT_SECONDS) == 0, self.log.read_text()

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def connect(self) -> HTTPConnection:
        return HTTPConnection(HOST, self.ports["http"], TIMEOUT_SECONDS)

    def connect_resp(self) -> socket.socket:
        return socket.create_connection((HOST, self.ports["resp"]), TIMEOUT_SECONDS)

    def request(self, method: str, path: str, body: str | None = None) -> tuple[int, str]:
        with contextlib.closing(self.connect()) as http:
            http.request(method, path, body)
            response = http.getresponse()
            return response.status, response.read().decode()

    def json(self, path: str, method: str = "GET", body: object = None) -> Any:
        status, text = self.request(method, path, json.dumps(body) if body else None)
        assert status < 300, f"{method} {path}: {status} {text}"
        return json.loads(text or "null")

    def resp(self, *commands: str) -> list[str]:
        """Sends inline commands on a new connection, and returns the lines of their replies."""
        with self.connect_resp() as connection:
            connection.sendall("\r\n".join([*commands, "QUIT", ""]).encode())
            return connection.makefile().read().splitlines()[:-1]
