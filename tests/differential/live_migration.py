#!/usr/bin/env python3
"""Moves a Valkey that is being written into three nodes with `ringhold import --follow`, through
failures on both sides, and back again. It starts all servers itself, on loopback."""

import argparse
import contextlib
import itertools
import json
import os
import random
import re
import signal
import socket
import subprocess
import threading
import time

from grammar import FAMILIES, Generator
from migration import Migration, port_of, url_of
from migration_data import call, fill_small, run_all, state_of
from nodes import HOST, free_port
from relay import Relay
from run import Client, wait_for

LIBRARY = "#!lua name=l{0}\nredis.register_function('f{0}', function() return {0} end)"
DATABASES = range(3)


def connect(client):
    return Client(socket.AF_INET, (HOST, port_of(client)))


def replicated(state):
    """Removes the parts of a stream that Valkey does not always send to a replica."""
    for name, value in list(state.items()):
        if name.endswith(("entries-read", "recorded-first-entry-id", " consumers")):
            del state[name]
        elif name.endswith(" pending"):
            state[name] = [it[:2] for it in value]
    return state


def contents(*clients):
    """Returns every key of the servers with its value and its deadline, and the libraries."""
    found = {}
    for client in map(connect, clients):
        for database in DATABASES:
            if call(client, "SELECT", database) != "OK":
                continue
            for key in call(client, "KEYS", "*"):
                state = replicated(state_of(client, key))
                found[database, key] = state, call(client, "PEXPIRETIME", key)
        libraries = call(client, "FUNCTION", "LIST", "WITHCODE")
        found["libraries"] = sorted(it[-1] for it in libraries)
    return found


def first_difference(*texts):
    start = max(0, len(os.path.commonprefix(texts)) - 700)
    return "\n".join(it[start : start + 1500] for it in texts)


def check_same(expected, client):
    actual = contents(client)
    for key in expected.keys() | actual.keys():
        one, other = expected.get(key), actual.get(key)
        assert one == other, f"{key}:\n{first_difference(repr(one), repr(other))}"
    assert len(expected) > 20


def mixed_commands(rng, families, batch):
    """Returns random commands on a few keys, and some whose keys live only if they are in time."""
    number = rng.randrange(8)
    generator = Generator(rng.choice(families), rng)
    generator.words["key"] = [f"{it}{number}" for it in generator.words["key"]]
    generator.id_count = 10 * batch
    # Valkey does not log the key that a failed BITFIELD creates.
    commands = [it for it in (generator.command() for _ in range(30)) if "FAIL" not in it]
    session = f"session:{rng.randrange(2**32)}"
    script = f"""HSET {session} a 1; PEXPIRE {session} 20; HINCRBY {session} b 2; PERSIST {session};
        MULTI; INCR total; RPUSH log:{number} {session}; LTRIM log:{number} -50 -1; EXEC;
        DEL {session if rng.random() < 0.9 else "none"}"""
    commands += map(str.split, script.split(";"))
    return [["SELECT", str(rng.choice(DATABASES))], *commands]


def change_by_name_ranges(source, key_count):
    """Stores and removes ranges of names in sorted sets with unequal scores."""
    rng = random.Random(1)
    for key in (f"unequal:{it}" for it in range(key_count)):
        members = [it for name in "abcdefgh" for it in (rng.random(), name)]
        low, high = rng.choice(["-", "[b", "(c"]), rng.choice(["+", "[e", "(h"])
        limit = ["LIMIT", rng.randrange(3), rng.choice([-1, 2])]
        commands = [
            ["ZADD", key, *members],
            ["ZRANGESTORE", f"{key}:up", key, low, high, "BYLEX", *limit],
            ["ZRANGESTORE", f"{key}:down", key, high, low, "BYLEX", "REV", *limit],
            ["ZREMRANGEBYLEX", key, low, high],
        ]
        run_all(source, commands)


@contextlib.contextmanager
def writing(sources, families, seed):
    def write():
        rng, clients = random.Random(seed), list(map(connect, sources))
        batches = itertools.count()
        while not stop.wait(0.01):
            commands = mixed_commands(rng, families, next(batches))
            for client in clients:
                client.pipeline(commands)

    stop = threading.Event()
    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
        assert thread.is_alive()
    finally:
        stop.set()
        thread.join()


class LiveMigration(Migration):
    def start_cluster(self, program):
        self.program = program
        self.entry, peer = self.ringhold(program, "n0")
        call(self.entry, "CONFIG", "SET", "maxmemory-policy", "noeviction")
        self.target, _ = (self.ringhold(program, f"n{it}", "--join", peer)[0] for it in (1, 2))
        wait_for(lambda: "degraded_slots:0" in call(self.target, "INFO", "cluster"))

    def cli(self, *args, code=0):
        command = [self.program, *map(str, args), "--endpoint", url_of(self.target)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == code, done
        return done.stdout if "--json" in args else done.stdout + done.stderr

    def follow(self, url, endpoint, *flags):
        command = [self.program, "import", "--follow", "--json", url, "--endpoint", url_of(endpoint)]
        self.log = self.spawn("follower", [*command, "--replace", *flags])
        self.await_line("lag ")

    def await_line(self, text):
        start = len(self.log.read_text()) if text == "lag " else 0
        follower = self.processes["follower"]
        wait_for(lambda: text in self.log.read_text()[start:] or follower.poll() is not None)
        assert text in self.log.read_text(), self.log.read_text()

    def end_follow(self):
        self.processes["follower"].send_signal(signal.SIGINT)
        assert self.processes["follower"].wait(120) == 0, self.log.read_text()
        return json.loads(self.log.read_text().splitlines()[-1])

    def is_read_only(self, node: Client) -> bool:
        return "READONLY" in call(node, "DEL", "probe")

    def empty(self):
        self.cli("cutover", "--force")
        run_all(self.target, [["FLUSHALL"], ["FUNCTION", "FLUSH"]])

    def valkey_source(self, *flags):
        flags += "--repl-diskless-sync-delay", 0, "--enable-debug-command", "yes"
        return self.source(self.valkey_program, *flags)

    def check_through_failures_and_back(self):
        source = self.valkey_source()
        run_all(source, [["FUNCTION", "LOAD", LIBRARY.format(1)], ["SET", "deleted", 1]])
        with writing([source], [it for it in FAMILIES if it != "databases"], self.seed):
            self.follow(url_of(source), self.entry)
            # With the follower stopped, the source forgets the stream and the keys that it deletes.
            self.processes["follower"].send_signal(signal.SIGSTOP)
            script = "CLIENT KILL TYPE replica; DEL deleted; DEBUG CHANGE-REPL-ID"
            run_all(source, map(str.split, script.split(";")))
            self.processes["follower"].send_signal(signal.SIGCONT)
            self.await_line("copying it again")
            script = "SWAPDB 1 2; SELECT 2; FLUSHDB; SELECT 0"
            run_all(source, [*map(str.split, script.split(";")), ["FUNCTION", "LOAD", LIBRARY.format(2)]])
            fill_small(source)
            self.await_line("lag ")
            # A SWAPDB that is lost with its node would cause another copy.
            wait_for(lambda: len(call(self.target, "FUNCTION", "LIST")) == 2)
            self.processes["n0"].kill()
            assert call(source, "CLIENT", "KILL", "TYPE", "replica") == "1"
            wait_for(lambda: "sync_partial_ok:1" in call(source, "INFO", "stats"))
            time.sleep(2)
            assert self.is_read_only(self.target)
        run_all(source, [["SELECT", 3], ["FLUSHDB"], ["SELECT", 0]])
        report = self.end_follow()
        assert report["repeated_copies"] == 1 and report["followed_writes"] > 500, report
        expected = contents(source)
        check_same(expected, self.target)
        self.check_verify(source)
        self.check_ways_back(expected)

    def check_connection_drops_while_a_database_is_added(self):
        for word in b"ATTACH", b"BEGIN", b"SELECT", b"SCAN":
            self.empty()
            source, reader = self.valkey_source(), connect(self.target)
            with Relay(port_of(self.entry)) as relay:
                self.follow(url_of(source), Client(socket.AF_INET, relay.server_address))
                relay.fatal_word = word
                run_all(source, [["SELECT", 1], ["SET", "k", "v"]])
                self.end_follow()
            call(reader, "SELECT", 1)
            assert relay.dropped_count and call(reader, "GET", "k") == "v", word

    def check_frequent_moves_between_slots(self):
        source, rng = self.valkey_source(), random.Random(self.seed)
        self.follow(url_of(source), self.entry)
        lines = 2 * ["SADD {0} {2}", "SMOVE {0} {1} {2}"]
        lines += "RENAME {0} {1}", "RENAMENX {0} {1}", "PEXPIRE {0} 900000"
        for _ in range(20):
            words = ((rng.randrange(500), rng.randrange(500), rng.randrange(3)) for _ in range(500))
            source.pipeline([rng.choice(lines).format(*it).split() for it in words])
            call(source, "WAIT", 1, 60000)
        assert self.end_follow()["keys_copied_again"] > 100
        check_same(contents(source), self.target)

    def check_frequent_renames_need_no_dump(self):
        source = self.valkey_source()
        run_all(source, [["ACL", "SETUSER", "u", "on", ">p", "~*", "+@all", "-dump"]])
        self.follow(f"valkey://u:p@{HOST}:{port_of(source)}", self.entry)
        lines = (f"SET draft:{it} {it};RENAME draft:{it} page:{it}" for it in range(100))
        source.pipeline([command.split() for it in lines for command in it.split(";")])
        self.end_follow()
        check_same(contents(source), self.target)

    def check_name_ranges_with_unequal_scores(self):
        source = self.valkey_source()
        self.follow(url_of(source), self.target)
        change_by_name_ranges(source, 30)
        self.end_follow()
        check_same(contents(source), self.target)

    def check_verify(self, source):
        assert "found" not in self.cli("import", "--verify", url_of(source))
        script = "DEL string:1; SET string:2 other; SET new 1; PERSIST list:plain; LPOP list:packed"
        run_all(self.target, map(str.split, script.split(";")))
        report = json.loads(self.cli("import", "--verify", "--json", url_of(source), code=1))
        found = {it["reason"]: {key["key"] for key in it["examples"]} for it in report["skipped"]}
        assert found == {
            "missing from Ringhold": {"string:1"},
            "another value in Ringhold": {"string:2", "list:packed"},
            "another TTL in Ringhold": {"list:plain"},
            "only in Ringhold": {"new"},
        }, found
        call(self.target, "DEL", "new")
        self.cli("import", "--replace", url_of(source))

    def check_ways_back(self, expected):
        server = self.valkey_source()
        self.cli("export", url_of(server))
        check_same(expected, server)
        assert "keep their old values" in self.cli("export", url_of(server), code=1)
        call(server, "SET", "deleted in Ringhold", 1)
        assert "only the server has" in self.cli("export", url_of(server), "--replace")
        exported, synced = self.folder / "exported.rdb", self.folder / "synced.rdb"
        assert "Valkey 9" in self.cli("export", exported)
        client = self.valkey_program.replace("-server", "-cli")
        subprocess.run([client, "-u", url_of(self.target), "--rdb", synced], check=True, capture_output=True)
        for path in exported, synced:
            loaded = self.valkey_source()
            path.rename(self.folder / f"{port_of(loaded)}.rdb")
            run_all(loaded, [["FUNCTION", "FLUSH"], ["DEBUG", "RELOAD", "NOSAVE"]])
            check_same(expected, loaded)
        assert "lost their TTLs" in self.cli("export", exported, "--format", "redis-7.0", code=1)

    def check_notifications(self):
        source = self.valkey_source()
        run_all(source, [["ACL", "SETUSER", "u", "on", ">p@ss", "~*", "&*", "+@all", "-psync"]])
        url = f"valkey://u:p%40ss@{HOST}:{port_of(source)}"
        assert "notify-keyspace-events EA" in self.cli("import", "--follow", "--replace", url, code=1)
        assert not self.is_read_only(self.target)
        run_all(source, [["CONFIG", "SET", "notify-keyspace-events", "EA"]])
        run_all(source, [["SELECT", 1], ["XADD", "jobs", "1-1", "a", 1]])
        run_all(source, [["XGROUP", "CREATE", "jobs", "g", 0], ["XGROUP", "CREATECONSUMER", "jobs", "g", "c"]])
        run_all(source, [["SELECT", 0]])
        with writing([source], ["strings", "hashes", "sets", "lists", "sorted-sets"], self.seed):
            self.follow(url, self.target)
            run_all(source, [["FLUSHDB"]])
            self.await_line("copying it again")
            time.sleep(1)
        script = "SELECT 1; XREADGROUP GROUP g c STREAMS jobs >; XACK jobs g 1-1"
        run_all(source, map(str.split, script.split(";")))
        self.end_follow()
        check_same(contents(source), self.target)

    def check_resharded_cluster(self):
        buses = [free_port() for _ in range(2)]
        nodes = [self.valkey_source("--cluster-enabled", "yes", "--cluster-port", it) for it in buses]
        for node, first in zip(nodes, (0, 8192), strict=True):
            run_all(node, [["CLUSTER", "ADDSLOTSRANGE", first, first + 8191]])
        run_all(nodes[0], [["CLUSTER", "MEET", HOST, port_of(nodes[1]), buses[1]]])
        wait_for(lambda: all("state:ok" in call(it, "CLUSTER", "INFO") for it in nodes))
        with writing(nodes, ["strings", "hashes", "lists"], self.seed):
            self.follow(url_of(nodes[0]), self.target)
            client = self.valkey_program.replace("-server", "-cli")
            one, other = (call(it, "CLUSTER", "MYID") for it in nodes)
            flags = f"--cluster-from {one} --cluster-to {other} --cluster-slots 20 --cluster-yes"
            reshard = [client, "--cluster", "reshard", f"{HOST}:{port_of(nodes[0])}", *flags.split()]
            subprocess.run(reshard, check=True, capture_output=True)
            self.await_line("copying it again")
        self.end_follow()
        check_same(contents(*nodes), self.target)

    def check_restarted_source_is_not_copied(self):
        source = self.valkey_source()
        run_all(source, [["SET", "k", "old"], ["SAVE"]])
        run_all(source, [["SET", "k", "v"]])
        self.follow(url_of(source), self.target)
        port = port_of(source)
        self.processes[str(port)].kill()
        self.processes[str(port)].wait()
        flags = f"--port {port} --bind {HOST} --dir {self.folder} --repl-diskless-sync-delay 0"
        self.spawn("restarted", [self.valkey_program, *flags.split(), "--dbfilename", f"{port}.rdb"])
        assert self.processes["follower"].wait(60) == 1
        assert "has restarted" in self.log.read_text() and call(self.target, "GET", "k") == "v"
        assert self.is_read_only(self.target) and "has failed" in self.cli("cutover", code=1)
        # Nor does another run delete what may be the only copy.
        run_all(wait_for(lambda: Client(socket.AF_INET, (HOST, port))), [["FLUSHALL"]])
        assert "lacks 1 keys" in self.cli("import", "--follow", f"redis://{HOST}:{port}", code=1)
        assert call(self.target, "GET", "k") == "v"

    def check_clients_write_only_after_the_cut_over(self) -> None:
        source, other = self.valkey_source(), connect(self.target)
        queues = [f"queue:{it}" for it in range(6)]
        waiters = [connect(self.target) for _ in queues]
        for waiter, queue in zip(waiters, queues, strict=True):
            waiter.socket.sendall(f"BLPOP {queue} 0\r\n".encode())
        run_all(source, [["SET", "session", 1, "EX", 1000], *(["RPUSH", it, 1] for it in queues)])
        self.follow(url_of(source), self.entry, "--db", "0")
        assert all(it.socket.recv(9) == b"-READONLY" for it in waiters)
        assert self.is_read_only(self.entry) and self.is_read_only(self.target)
        run_all(other, [["SELECT", 1], ["SET", "k", 1], ["CLIENT", "PAUSE", 60_000, "WRITE"]])
        run_all(source, [["DEL", "session"], ["SET", "k", "old"]])
        wait_for(lambda: re.search("lag [2-9] s", self.log.read_text()))
        run_all(other, [["CLIENT", "UNPAUSE"]])
        assert "completed" in self.cli("cutover")
        assert call(self.entry, "SET", "k", "new", "GET") == "old"
        run_all(source, [["FLUSHALL"]])
        assert self.processes["follower"].wait(60) == 0
        assert "--replace" in self.cli("import", "--follow", url_of(source), code=1)
        assert sorted(call(self.target, "KEYS", "*")) == ["k", *queues]
        assert call(self.target, "GET", "k") == "new"

    def check_killed_and_stopped_imports(self) -> None:
        source = self.valkey_source()
        run_all(source, [["MSET", "k", 1, "deleted", 1]])
        self.follow(url_of(source), self.entry)
        self.processes["follower"].kill()
        assert "--force" in self.cli("cutover", "--timeout", "100ms", code=3)
        assert self.is_read_only(self.target)
        run_all(source, [["DEL", "deleted"]])
        self.follow(url_of(source), self.entry)
        assert call(self.target, "KEYS", "*") == ["k"]
        self.processes["follower"].send_signal(signal.SIGSTOP)
        run_all(source, [["SET", "k", "old"], ["FLUSHALL"]])
        assert "abandoned" in self.cli("cutover", "--force")
        run_all(self.target, [["SET", "k", "new"]])
        self.processes["follower"].send_signal(signal.SIGCONT)
        assert self.processes["follower"].wait(60) == 1
        assert call(self.target, "GETDEL", "k") == "new"
        assert "stay read-only" not in self.log.read_text()

    def check_other_databases_stay_in_use(self) -> None:
        source, app, late = self.valkey_source(), connect(self.target), connect(self.target)
        run_all(app, [["SELECT", 5], ["SET", "before", 1]])
        run_all(source, [["SET", "k", 1]])
        self.follow(url_of(source), self.entry, "--verify")
        run_all(app, [["SET", "during", 1]])
        script = "FLUSHALL; SWAPDB 5 6; MSET k 1 m 1; MOVE m 1; SWAPDB 0 2; SELECT 3; SET n 1"
        run_all(source, map(str.split, script.split(";")))
        for database, key in enumerate("mkn", 1):
            call(late, "SELECT", database)
            wait_for(lambda key=key: call(late, "EXISTS", key) == "1")
            assert self.is_read_only(late)
        self.end_follow()
        assert call(app, "DBSIZE") == "2"

    def check_source_that_reaches_a_used_database(self) -> None:
        source, app = self.valkey_source(), connect(self.target)
        run_all(app, [["SELECT", 5], ["SET", "own", 1]])
        self.follow(url_of(source), self.entry)
        run_all(source, [["SELECT", 5], ["SET", "k", 1]])
        assert self.processes["follower"].wait(60) == 1 and "--db" in self.log.read_text()
        assert not self.is_read_only(app) and call(app, "KEYS", "*") == ["own"]
        # The next run deletes only what the first may have left.
        self.follow(url_of(source), self.entry)
        self.end_follow()
        assert call(app, "EXISTS", "own", "k") == "2"

    def check_sentinel_failover(self) -> None:
        primary, port, config = self.valkey_source(), free_port(), self.folder / "sentinel.conf"
        replica = self.valkey_source("--replicaof", HOST, port_of(primary))
        wait_for(lambda: "master_link_status:up" in call(replica, "INFO", "replication"))
        for server in primary, replica:
            run_all(server, [["ACL", "SETUSER", "u", "on", ">p", "~*", "+@all"]])
        config.write_text(f"bind {HOST}\nport {port}\nsentinel monitor m {HOST} {port_of(primary)} 1\n")
        self.spawn("sentinel", [self.valkey_program, config, "--sentinel"])
        sentinel = wait_for(lambda: Client(socket.AF_INET, (HOST, port)))
        run_all(primary, [["SET", "before", 1]])
        self.follow(f"redis://u:p@{HOST}:{port}", self.target)
        wait_for(lambda: call(sentinel, "SENTINEL", "FAILOVER", "m") == "OK")
        wait_for(lambda: str(port_of(replica)) in call(sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "m"))
        # Sentinel closes the connections of the server that it promotes.
        run_all(connect(replica), [["SET", "after", 1]])
        self.end_follow()
        assert call(self.target, "EXISTS", "before", "after") == "2"

    def check_detached_replica_fails(self):
        primary = self.valkey_source()
        replica = self.valkey_source("--replicaof", HOST, port_of(primary))
        wait_for(lambda: "master_link_status:up" in call(replica, "INFO", "replication"))
        self.follow(url_of(replica), self.target)
        self.processes[str(port_of(primary))].kill()
        self.await_line("lost its primary")
        self.processes["follower"].send_signal(signal.SIGINT)
        assert self.processes["follower"].wait(60) == 1

    def check_append_only_files(self):
        source = self.valkey_source("--appendonly", "yes", "--appendfsync", "always")
        fill_small(source)
        script = "SET kept v PX 500; HSETEX hash PX 500 FIELDS 2 a 1 b 2; SET gone v PX 500; BGREWRITEAOF"
        run_all(source, [["FUNCTION", "LOAD", LIBRARY.format(3)], *map(str.split, script.split(";"))])
        run_all(source, [["PERSIST", "kept"], ["HPERSIST", "hash", "FIELDS", 1, "a"]])
        # These come first, while all scores are equal. With unequal scores, Valkey's result depends
        # on the random levels of its skip list, so even Valkey cannot replay its log exactly.
        rng = random.Random(self.seed)
        for batch in range(8):
            source.pipeline(mixed_commands(rng, ["name-ranges"], batch))
        excluded = "databases", "hyperloglog", "name-ranges"
        with writing([source], [it for it in FAMILIES if it not in excluded], self.seed):
            wait_for(lambda: "aof_rewrite_in_progress:0" in call(source, "INFO", "persistence"))
            time.sleep(1)
        run_all(source, [["SELECT", 3], ["DEL", "other"], ["SELECT", 0]])
        change_by_name_ranges(source, 300)
        self.cli("import", self.folder / "appendonlydir")
        check_same(contents(source), self.target)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringhold", help="path of the ringhold binary")
    parser.add_argument("--valkey", default="valkey-server")
    parser.add_argument("--only", default="", help="run the checks whose names have this text")
    parser.add_argument("--first-seed", type=int, default=1, help="the seed of the writes")
    parser.add_argument("--seeds", help="ignored, because each check runs once")
    args = parser.parse_args()
    with LiveMigration() as test:
        test.valkey_program, test.seed = args.valkey, args.first_seed
        test.start_cluster(args.ringhold)
        for check in (
            test.check_append_only_files,
            test.check_connection_drops_while_a_database_is_added,
            test.check_frequent_moves_between_slots,
            test.check_frequent_renames_need_no_dump,
            test.check_detached_replica_fails,
            test.check_name_ranges_with_unequal_scores,
            test.check_notifications,
            test.check_resharded_cluster,
            test.check_restarted_source_is_not_copied,
            test.check_clients_write_only_after_the_cut_over,
            test.check_killed_and_stopped_imports,
            test.check_other_databases_stay_in_use,
            test.check_source_that_reaches_a_used_database,
            test.check_sentinel_failover,
            test.check_through_failures_and_back,
        ):
            if args.only in check.__name__:
                test.empty()
                check()
                print(f"{check.__name__} passed", flush=True)


if __name__ == "__main__":
    main()
