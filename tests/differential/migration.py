#!/usr/bin/env python3
"""Moves data between real servers and Ringhold with DUMP, RESTORE, MIGRATE and `ringhold import`,
and compares it. It starts all servers itself, on loopback."""

import argparse
import json
import shutil
import socket
import subprocess
from pathlib import Path
from typing import Any

from migration_data import (
    call,
    check_same,
    fill_large,
    fill_medium,
    fill_small,
    run_all,
)
from nodes import HOST, free_port
from run import Client, Servers, wait_for


def port_of(client: Client) -> int:
    return client.socket.getpeername()[1]


def url_of(client: Client) -> str:
    return f"redis://{HOST}:{port_of(client)}"


class Migration(Servers):
    """A Ringhold cluster and the sources of its data."""

    def start(self, program: str, node_count: int) -> None:
        self.program = program
        self.target, peer = self.ringhold(program, "n0")
        call(self.target, "CONFIG", "SET", "maxmemory-policy", "noeviction")
        for number in range(1, node_count):
            self.ringhold(program, f"n{number}", "--join", peer)

    def source(self, program: str, *flags: object) -> Client:
        port = free_port()
        flags += "--port", port, "--bind", HOST, "--dir", self.folder, "--save", ""
        flags += "--dbfilename", f"{port}.rdb", "--cluster-config-file", f"{port}.conf"
        self.spawn(str(port), [program, *map(str, flags), "--sanitize-dump-payload", "yes"])
        return wait_for(lambda: Client(socket.AF_INET, (HOST, port)))

    def save(self, source: Client) -> Path:
        run_all(source, [["SAVE"]])
        return self.folder / f"{port_of(source)}.rdb"

    def run_import(self, *args: object, code: int = 0) -> Any:
        """Imports into an empty target. Returns the report, or else the error."""
        run_all(self.target, [["FLUSHALL"]])
        command = [self.program, "import", "--json", "--endpoint", url_of(self.target)]
        done = subprocess.run(
            [*command, *map(str, args)], capture_output=True, text=True, check=False
        )
        assert done.returncode == code, done
        return json.loads(done.stdout) if done.stdout else done.stderr

    def check_import(self, source: Client) -> None:
        keys = call(source, "KEYS", "*")
        for origin in url_of(source), self.save(source):
            report = self.run_import(origin)
            assert (report["imported"], report["skipped"]) == (len(keys) + 1, []), report
            for database, names in (3, ["other"]), (0, keys):
                for client in source, self.target:
                    call(client, "SELECT", database)
                check_same(source, self.target, names)

    def check_migrate(self, source: Client, keys: list[str]) -> None:
        run_all(self.target, [["FLUSHALL"]])
        port = port_of(self.target)
        run_all(source, [["MIGRATE", HOST, port, "", 0, 60_000, "COPY", "KEYS", *keys]])
        check_same(source, self.target, keys)

    def check_way_back(self, source: Client) -> None:
        info = call(source, "INFO", "server")
        for key in call(source, "KEYS", "*"):
            ttl, payload = (
                max(0, int(call(self.target, "PTTL", key))),
                call(self.target, "DUMP", key),
            )
            is_too_new = payload[0] == chr(22) and "valkey_version" not in info
            is_too_new |= key.startswith("stream") and "redis_version:6" in info
            is_too_new |= key == "stream:edges" and "redis_version:7.0" in info
            reply = call(source, "RESTORE", key, ttl, payload, "REPLACE")
            assert (reply == "OK") != is_too_new, (key, reply)
            check_same(self.target, source, [key])

    def check_formats(self, program: str) -> None:
        source = self.source(program)
        fill_small(source)
        fill_medium(source)
        self.check_import(source)
        self.check_migrate(source, call(source, "KEYS", "*"))
        self.check_way_back(source)
        if "redis_version:8.8" in call(source, "INFO", "server"):
            self.check_additions_of_redis_8(source)

    def check_additions_of_redis_8(self, source: Client) -> None:
        script = """FLUSHALL; ARSET array 5 a 12 1.5 a-longer-string; ARINSERT array x;
            VADD vectors VALUES 2 1 2 v; XADD s 1 f v; XADD s IDMP producer 1 * f v;
            XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >; XNACK s g FAIL IDS 1 1-0"""
        run_all(source, map(str.split, script.split(";")))
        for origin in url_of(source), self.save(source):
            skipped = self.run_import(origin, code=1)["skipped"]
            assert [it["examples"][0]["key"] for it in skipped] == ["array", "vectors"], skipped
            assert call(self.target, "XPENDING", "s", "g")[3] == [["", "1"], ["c", "1"]]

    def check_replies_and_events(self, program: str) -> None:
        source, results = self.source(program), []
        run_all(source, [["RPUSH", "k", "v"]])
        good = call(source, "DUMP", "k")
        cases = """0 P;0 P;x P;0 P REPLACE;-1 P REPLACE;x P REPLACE;0 x REPLACE;9999 P REPLACE;
            1 P ABSTTL REPLACE;1 P ABSTTL;0 P FREQ 256;0 P FREQ x;0 P IDLETIME -1;0 P FREQ;0 P X;
            0 P FREQ 1 IDLETIME 1;0 P FREQ 1 FREQ 255;0 P ABSTTL IDLETIME 5 REPLACE;0"""
        commands = [[good if it == "P" else it for it in case.split()] for case in cases.split(";")]
        for client in source, self.target:
            run_all(client, [["FLUSHALL"], ["CONFIG", "SET", "notify-keyspace-events", "KAn"]])
            listener = Client(socket.AF_INET, (HOST, port_of(client)))
            call(listener, "SUBSCRIBE", "__keyspace@0__:k")
            seen = [call(client, "RESTORE", "k", *args) for args in commands]
            call(client, "LPUSH", "k", "end")
            while seen[-1] != "lpush":
                seen.append(listener.read()[1][2][1])
            results.append(seen)
        assert results[0] == results[1], results

    def check_large(self, program: str) -> None:
        source = self.source(program, "--rdbcompression", "no", "--rdbchecksum", "no")
        fill_small(source)
        fill_large(source)
        self.check_import(source)
        self.check_migrate(source, ["ttls:large", "stream:large", "set:large"])

    def check_cluster(self, program: str) -> None:
        buses = [free_port() for _ in range(2)]
        nodes = [
            self.source(program, "--cluster-enabled", "yes", "--cluster-port", it) for it in buses
        ]
        for node, first in zip(nodes, (0, 8192), strict=True):
            run_all(node, [["CLUSTER", "ADDSLOTSRANGE", first, first + 8191]])
        run_all(nodes[0], [["CLUSTER", "MEET", HOST, port_of(nodes[1]), buses[1]]])
        wait_for(lambda: all("state:ok" in call(it, "CLUSTER", "INFO") for it in nodes))
        for node in nodes:
            node.pipeline([["SADD", f"k{number}", str(number)] for number in range(300)])
        assert self.run_import(url_of(nodes[1]))["imported"] == 300
        for node in nodes:
            check_same(node, self.target, call(node, "KEYS", "*"))
        keys = call(nodes[0], "KEYS", "*")
        assert self.run_import(self.save(nodes[0]))["imported"] == len(keys)
        self.check_migrate(nodes[0], keys[:1])

    def check_tls_and_user(self, program: str) -> None:
        tls, port, password = self.folder / "tls", free_port(), self.folder / "password"
        script = Path(__file__).parent.parent / "tls/certificates"
        subprocess.run([script, tls], check=True, capture_output=True)
        flags = ["--tls-port", port, "--tls-ca-cert-file", tls / "ca.pem"]
        flags += ["--tls-cert-file", tls / "node.pem", "--tls-key-file", tls / "node.key"]
        user = "ACL SETUSER reader on >secret ~* +info +select +scan +dump +pttl"
        run_all(self.source(program, *flags), [["SET", "k", "v"], user.split()])
        flags = [f"rediss://{HOST}:{port}", "--source-user", "reader"]
        flags += ["--source-cert-file", tls / "client.pem", "--source-key-file", tls / "client.key"]
        flags += ["--source-password-file", password, "--source-tls-ca-file"]
        password.write_text("wrong")
        assert "WRONGPASS" in self.run_import(*flags, tls / "ca.pem", code=1)
        password.write_text("secret")
        assert "handshake" in self.run_import(*flags, tls / "other-ca.pem", code=1)
        assert self.run_import(*flags, tls / "ca.pem")["imported"] == 1


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringhold", help="path of the ringhold binary")
    parser.add_argument("servers", nargs="+", help="Valkey 9.1, and then any other servers")
    parser.add_argument("--sample", help="only write the first server's sample file to this path")
    args = parser.parse_args()
    if args.sample:
        with Migration() as test:
            source = test.source(args.servers[0])
            fill_small(source)
            shutil.copy(test.save(source), args.sample)
        return
    for count in 1, 3:
        with Migration() as test:
            test.start(args.ringhold, count)
            steps = [(test.check_formats, program) for program in args.servers]
            others = (
                test.check_replies_and_events,
                test.check_cluster,
                test.check_tls_and_user,
                test.check_large,
            )
            for check, program in steps + [(check, args.servers[0]) for check in others]:
                check(program)
                print(f"{count} node(s): {check.__name__} passed with {program}", flush=True)


if __name__ == "__main__":
    main()
