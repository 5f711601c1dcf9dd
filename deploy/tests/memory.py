#!/usr/bin/env python3
"""Sends every command at its largest to three full nodes in containers of 1 GiB.

    deploy/tests/memory.py BINARY [--memory 75%]

Three clients send at once, beside backups and the rebuild of a restarted node. The kernel must
kill no node, and a command that is refused must leave its keys as they were.
"""

import argparse
import collections
import contextlib
import functools
import json
import os
import re
import socket
import subprocess
import tempfile
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from compose import MIB, PROJECT, build_image, run, succeeds, until

# K is a large key of the group's type, S a new key in its slot, and D one in another slot. V is a
# value of 8 MiB, and MANY the number of elements of K. The words after ... repeat, with the next
# element for E, the next number for N and the next key of the slot for SN. A keyed command that is
# not listed gets K and its least number of arguments.
MOVES = (
    "COPY K S; COPY K D; COPY K D DB 1; RENAME K S; RENAME K D; RENAMENX K D; MOVE K 1; DUMP K; "
    "MEMORY USAGE K; DEL K; UNLINK K"
)
GROUPS = {
    "string": "SET S V; SET K V GET; SETEX S 99 V; PSETEX S 99999 V; SETNX S V; GETSET K V; "
    "APPEND S V; SETRANGE S 0 V; GETRANGE K 0 -1; SUBSTR K 0 -1; MSET ... SN E; MSETNX ... SN E; "
    "MGET K K K K K K K K K K K K; BITOP NOT D K; BITOP XOR S K K; SETBIT S 67108863 1; LCS K K; "
    "BITFIELD S SET u8 #8000000 1; PFADD S ... E; PFMERGE D S; ECHO V; PUBLISH c V; KEYS *; "
    "EVAL return(string.rep('x',2^27)) 0; EVAL t={}for(i)=1,1e8(do)t[i]={}end 0; "
    "EVAL for(i)=1,40(do)redis.call('set',KEYS[1]..i,ARGV[1],'ex',99)end 1 S V",
    "hash": "HSET S ... N E; HMSET S ... N E; HGETALL K; HKEYS K; HVALS K; HMGET K ... N; "
    "HRANDFIELD K -MANY WITHVALUES; HSCAN K 0 COUNT MANY; HSETNX K f V; HDEL K ... N",
    "set": "SADD S ... E; SMEMBERS K; SUNION K D; SINTER K K; SDIFF K D; SUNIONSTORE S K; "
    "SUNIONSTORE D K; SINTERSTORE D K K; SDIFFSTORE D K S; SINTERCARD 2 K K; SRANDMEMBER K -MANY; "
    "SMISMEMBER K ... E; SSCAN K 0 COUNT MANY; SORT K ALPHA; SORT K ALPHA STORE D; SPOP K MANY; "
    "SREM K ... E",
    "zset": "ZADD S ... N E; ZRANGE K 0 -1 WITHSCORES; ZREVRANGE K 0 -1; ZRANGEBYSCORE K -inf inf; "
    "ZREVRANGEBYSCORE K inf -inf; ZRANGEBYLEX K - +; ZREVRANGEBYLEX K + -; ZRANGESTORE D K 0 -1; "
    "ZUNION 2 K D; ZINTER 2 K K; ZDIFF 2 K D; ZUNIONSTORE S 1 K; ZUNIONSTORE D 1 K; "
    "ZINTERSTORE D 2 K K; ZDIFFSTORE D 1 K; ZINTERCARD 2 K K; ZRANDMEMBER K -MANY; ZMSCORE K ... E; "
    "ZSCAN K 0 COUNT MANY; ZPOPMIN K MANY; ZPOPMAX K MANY; ZMPOP 1 K MIN COUNT MANY; "
    "BZMPOP 1 2 K D MIN COUNT MANY; ZREMRANGEBYRANK K 1 -1; ZREMRANGEBYSCORE K 1 inf; ZREM K ... E",
    "list": "RPUSH S ... E; LPUSH S ... E; RPUSHX K ... E; LPUSHX K ... E; LRANGE K 0 -1; "
    "LPOS K x COUNT 0; SORT_RO K ALPHA; LSET K 0 V; LINSERT K BEFORE x V; LPOP K MANY; RPOP K MANY; "
    "LMPOP 1 K LEFT COUNT MANY; BLMPOP 1 2 K D LEFT COUNT MANY; LTRIM K 0 0",
    "stream": "XADD S * f V; XRANGE K - +; XREVRANGE K + -; XREAD STREAMS K 0; "
    "XINFO STREAM K FULL COUNT 0; XGROUP CREATE K g 0; XREADGROUP GROUP g c STREAMS K >; "
    "XPENDING K g - + MANY; XAUTOCLAIM K g d 0 0 COUNT MANY; XTRIM K MAXLEN 1",
}
ADD = {"hash": "HSET", "set": "SADD", "zset": "ZADD", "list": "RPUSH", "stream": "XADD"}
LENGTH = {"string": "STRLEN", "hash": "HLEN", "set": "SCARD", "zset": "ZCARD", "list": "LLEN", "stream": "XLEN"}
FILL = """for n = ARGV[2], ARGV[3] - 1 do
  local e = string.rep('e', ARGV[4] - 8) .. string.format('%08d', n)
  if ARGV[1] == 'XADD' then redis.call('XADD', KEYS[1], n + 1, 'f', e)
  elseif ARGV[1] == 'HSET' or ARGV[1] == 'ZADD' then redis.call(ARGV[1], KEYS[1], n, e)
  else redis.call(ARGV[1], KEYS[1], e) end
end"""
# For each client, the length and the number of elements. They are beyond, near and within what a
# node can take.
SHAPES = [(4000, 30_000), (1000, 24_000), (12, 300_000)]
COMMAND_LEN_MAX = 60 * MIB


class Unknown(Exception):
    """A node has failed, so that a command may or may not have run."""


def bulk(word):
    word = word if isinstance(word, bytes) else str(word).encode()
    return b"$%d\r\n%s\r\n" % (len(word), word)


class Client:
    has_ended = False

    def __init__(self, port):
        self.port, self.file = port, None

    def __call__(self, *words, tail=(0, b"")):
        """Returns the first line of the reply. `tail` has further words, already encoded."""
        try:
            if not self.file:
                self.file = socket.create_connection(("127.0.0.1", self.port), 120).makefile("rwb")
            self.file.write(b"*%d\r\n" % (len(words) + tail[0]) + b"".join(map(bulk, words)))
            self.file.write(tail[1])
            self.file.flush()
            line = self.skip_reply()
        except OSError as error:
            self.file = None
            raise Unknown(error) from error
        if line.startswith("-OOM the request is too long"):
            self.file = None
        if line.startswith("-INDOUBT"):
            raise Unknown(line)
        return line

    def skip_reply(self):
        first, left = None, 1
        while left:
            if not (line := self.file.readline()):
                raise ConnectionResetError
            first, left = first or line, left - 1
            if line.startswith(b"*"):
                left += max(int(line[1:]), 0)
            elif line.startswith(b"$") and int(line[1:]) >= 0:
                self.file.read(int(line[1:]) + 2)
        return first.decode().strip()

    def insist(self, *words):
        def attempt():
            assert not self.has_ended
            with contextlib.suppress(Unknown):
                reply = self(*words)
                return not reply.startswith("-") and reply
            return None

        return until(f"{words[0]} succeeds", attempt, 180)

    def sizes(self, keys):
        kinds = [self.insist("TYPE", key)[1:] for key in keys]
        return [0 if it == "none" else int(self.insist(LENGTH[it], key)[1:]) for it, key in zip(kinds, keys)]


class Sender:
    """One client with keys of its own."""

    def __init__(self, number, port):
        self.client, (self.element_len, self.count) = Client(port), SHAPES[number]
        self.names = {"K": f"{{{number}}}k", "S": f"{{{number}}}s", "D": f"d{number}"}
        self.outcomes, self.size = collections.Counter(), None
        self.kinds = collections.deque(GROUPS)
        self.kinds.rotate(-1 - 2 * number)

    def fill(self, kind):
        key, step = self.names["K"], MIB // max(self.element_len, 100)
        while not self.size or self.client.sizes([key]) != [self.size]:
            self.client.insist("DEL", key)
            self.size = 8 * MIB if kind == "string" else self.count
            with contextlib.suppress(Unknown):
                if kind == "string":
                    self.client("SET", key, b"v" * self.size)
                for first in range(0, self.count * (kind != "string"), step):
                    end = min(first + step, self.count)
                    self.client("EVAL", FILL, 1, key, ADD[kind], first, end, self.element_len)

    def send(self, kind, command):
        self.fill(kind)
        head, _, repeated = command.partition(" ... ")
        names = {**self.names, "V": b"v" * (8 * MIB), "MANY": self.count, "-MANY": -self.count}
        words = [names.get(it, it.replace("(i)", " i").replace("(do)", " do ")) for it in head.split()]
        keys = [*self.names.values(), self.names["S"] + "0", self.names["S"] + "1"]
        before = self.client.sizes(keys)
        try:
            reply = self.client(*words, tail=encode(repeated, self.names["S"], self.element_len, self.count))
        except Unknown:
            reply = "unknown"
        after = self.client.sizes(keys)
        if reply.startswith("-"):
            assert after == before, f"{command}: {reply}, but the sizes went from {before} to {after}"
        elif words[0] in ("COPY", "RENAME", "RENAMENX") and "DB" not in words:
            copy_count = 2 if words[0] == "COPY" else 1
            counts = (1, copy_count) if reply == "unknown" else (copy_count,)
            assert set(after) == {0, self.size} and after.count(self.size) in counts, f"{command}: {after}"
        self.outcomes[reply.split()[0] if reply[0] in "-u" else "done"] += 1
        self.clean(command, keys)

    def clean(self, command, keys):
        self.client.insist("DEL", *keys[1:])
        if " SN " in command or "KEYS[1]..i" in command:
            for first in range(0, self.count, 10_000):
                self.client.insist("DEL", *(f"{self.names['S']}{it}" for it in range(first, first + 10_000)))
        if command.endswith(" 1") and command.startswith(("COPY", "MOVE")):
            other = Client(self.client.port)
            other.insist("EVAL", "redis.call('select', 1) return redis.call('del', unpack(KEYS))", 3, *keys[:3])

    def run(self, unlisted):
        for kind in self.kinds:
            self.size = None
            for command in [*GROUPS[kind].split("; "), *unlisted[kind], *MOVES.split("; ")]:
                self.send(kind, command)
            print(f"{self.names['K']} {kind}: {dict(self.outcomes)}", flush=True)


@functools.lru_cache(3)
def encode(repeated, prefix, element_len, count):
    words, count = repeated.split(), min(count, COMMAND_LEN_MAX // (element_len + 40))
    values = {"N": str, "SN": lambda it: f"{prefix}{it}", "E": lambda it: f"{it:08}".rjust(element_len, "e")}
    return len(words) * count, b"".join(bulk(values[word](it)) for it in range(count) for word in words)


def unlisted_commands(port):
    """Returns, by type, a command for each keyed row of the table that no group has."""
    listed = {it.split()[0] for commands in [MOVES, *GROUPS.values()] for it in commands.split("; ")}
    request = urllib.request.Request(f"http://127.0.0.1:{port}/v1/commands", b'{"command":["COMMAND"]}')
    request.add_header("Content-Type", "application/json")
    with urllib.request.urlopen(request) as response:
        rows = json.load(response)["result"]
    unlisted = collections.defaultdict(list)
    for name, arity, _, first_key, _, _, categories, *_ in rows:
        kinds = [it for it in GROUPS if f"@{it}".replace("zset", "sortedset") in categories]
        if first_key and name.upper() not in listed and "@transaction" not in categories and "@pubsub" not in categories:
            words = [name.upper(), *["1"] * (abs(arity) - 1)]
            words[first_key] = "K"
            unlisted[(kinds or ["string"])[0]].append(" ".join(words))
    return unlisted


class Node:
    def __init__(self, number):
        self.name, listeners = f"{PROJECT}-{number}", [socket.create_server(("127.0.0.1", 0)) for _ in range(4)]
        self.resp, self.http, self.peer, self.cluster = (it.getsockname()[1] for it in listeners)
        self.peak_len = 0
        for listener in listeners:
            listener.close()

    def start(self, memory, nodes):
        ports = {"resp": self.resp, "http": self.http, "peer": self.peer, "resp-cluster": self.cluster}
        flags = [f"--{name}=127.0.0.1:{port}" for name, port in ports.items()]
        flags += [f"--join={','.join(f'127.0.0.1:{it.peer}' for it in nodes)}", f"--node={self.name}"]
        flags += [f"--memory={memory}", "--threads=2", "--bootstrap-expect=3", "--maxmemory-policy=volatile-lru"]
        limits = ["--memory=1g", "--memory-swap=1g", "--network=host", "--entrypoint=ringhold"]
        run("docker", "run", "--detach", "--name", self.name, *limits, PROJECT, "serve", *flags)

    def check(self):
        state = json.loads(run("docker", "inspect", "--format={{json .State}}", self.name))
        assert state["Running"] and not state["OOMKilled"], f"{self.name}: {state}"
        status = Path(f"/proc/{state['Pid']}/status").read_text()
        assert "VmHWM:" in status, f"{self.name} is exiting"
        self.peak_len = max(self.peak_len, int(status.split("VmHWM:")[1].split()[0]) * 1024)

    def get(self, path):
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{self.http}{path}") as it:
            return it.read().decode()
        return ""

    def used_percent(self):
        metrics = dict(re.findall(r"\nringhold_memory_(used|limit)_bytes (\d+)", self.get("/metrics")))
        return 100 * int(metrics.get("used", 0)) // int(metrics.get("limit", 1))

    def is_settled(self):
        """Returns whether every key has its replicas. The refusals that this test causes are no obstacle."""
        problems = json.loads(self.get("/v1/cluster/health") or '{"problems": [{"code": "down"}]}')["problems"]
        is_whole = '\nringhold_cluster_nodes{state="alive"} 3\n' in self.get("/metrics")
        return is_whole and all(it["code"] in ("out-of-memory", "requests-failing") for it in problems)


def fill(nodes):
    """Writes entries that may be evicted, until a node is full."""
    client = Client(nodes[0].resp)
    script = "for n = 1, 100 do redis.call('set', KEYS[1] .. n, string.rep('v', 5000), 'ex', 9999) end"
    while max(it.used_percent() for it in nodes) < 94:
        for _ in range(20):
            client.insist("EVAL", script, 1, f"{{{os.urandom(8).hex()}}}")


def keep_full(nodes, is_done):
    while not is_done.wait(3):
        fill(nodes)


def back_up(binary, node, file, is_done):
    """Writes backups until the end, and returns how many have succeeded and failed."""
    counts = collections.Counter()
    while not is_done.wait(1):
        is_written = succeeds(binary, "backup", file, "--endpoint", f"http://127.0.0.1:{node.http}")
        counts["written" if is_written else "failed"] += 1
        file.unlink(missing_ok=True)
    return dict(counts)


def are_settled(nodes):
    time.sleep(2)
    for node in nodes:
        node.check()
    return all(it.is_settled() for it in nodes)


def rebuild(nodes, is_done):
    """Kills and starts the last two nodes in turn, and returns how often."""
    count = 0
    while not is_done.wait(20):
        victim = nodes[1 + count % 2]
        victim.check()
        run("docker", "kill", victim.name)
        run("docker", "wait", victim.name)
        run("docker", "start", victim.name)
        until("the node has its replicas", lambda: are_settled(nodes), 600)
        count += 1
    return count


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--memory", default="75%")
    args, nodes, is_done = parser.parse_args(), [Node(it) for it in range(3)], threading.Event()
    with tempfile.TemporaryDirectory() as work, ThreadPoolExecutor(6) as pool:
        build_image(args.binary, Path(work))
        try:
            for node in nodes:
                node.start(args.memory, nodes)
            until("the cluster has formed", nodes[0].is_settled)
            fill(nodes)
            unlisted, start = unlisted_commands(nodes[0].http), time.monotonic()
            backups = pool.submit(back_up, args.binary, nodes[0], Path(work) / "backup", is_done)
            rebuilds, filler = (pool.submit(it, nodes, is_done) for it in (rebuild, keep_full))
            senders = [pool.submit(Sender(*it).run, unlisted) for it in enumerate(it.resp for it in nodes)]
            while not all(it.done() for it in senders):
                for done in filter(lambda it: it.done(), [filler, backups, rebuilds, *senders]):
                    done.result()
                time.sleep(1)
            is_done.set()
            for sender in senders:
                sender.result()
            print(f"backups: {backups.result()}, rebuilds: {rebuilds.result()}, {time.monotonic() - start:.0f} s")
            for node in nodes:
                node.check()
            print(f"ok   the nodes peaked at {[it.peak_len // MIB for it in nodes]} of 1024 MiB")
        except AssertionError:
            for node in nodes:
                subprocess.run(["docker", "logs", "--tail=20", node.name], check=False)
                subprocess.run(["docker", "inspect", "--format={{json .State}}", node.name], check=False)
                print(node.get("/v1/cluster/health"), flush=True)
            raise
        finally:
            is_done.set()
            Client.has_ended = True
            succeeds("docker", "rm", "--force", "--volumes", *(it.name for it in nodes))
            run("docker", "rmi", PROJECT)


if __name__ == "__main__":
    main()
