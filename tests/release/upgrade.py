"""Upgrades three nodes under load from one build to another, with rollbacks on the way.

Usage: upgrade.py OLD_BINARY NEW_BINARY [VARIANT]...
Variants: plain, secret, data-dir, secret+data-dir, single, single+secret+data-dir
"""

import contextlib
import itertools
import secrets
import sys
import tempfile
from pathlib import Path

from harness import ReleaseNode, run, wait_until
from load import Load
from nodes import HOST

VARIANTS = ["plain", "secret", "data-dir", "secret+data-dir", "single", "single+secret+data-dir"]
KEYS = [f"k{number}" for number in range(500)]
LARGE = "0123456789" * 30_000
NAMESPACE = {"quota": "16MiB", "default_ttl": "2h", "eviction": False, "ack": "confirm"}
SETTINGS = {"transfer_rate": 100 << 20, "auto_reset": False}
# Commands that version 0.0.0 lacks.
NEW_FEATURES = {
    "HSET hash a 1": ":1",
    "RPUSH list a": ":1",
    'EVAL "return 7" 1 k0': ":7",
    "XGROUP CREATE stream group 0 MKSTREAM": "+OK",
    "SETBIT bits 1 1": ":0",
    "PFADD sketch a": ":1",
    "PUBLISH news hello": ":0",
    "ACL SETUSER app": "+OK",
}
# Commands of both builds that involve several nodes, or replicate more than a plain write.
SHARED = (
    "SELECT 5; MSET x# 1 y# 2; MGET x# y#; RENAME x# z#; COPY y# x#; MSETNX p# 1 q# 2; "
    "MSETNX p# 1 r# 2; SETRANGE p# 70000 a; APPEND p# b; SETRANGE p# 5 c; GETRANGE p# -2 -1; "
    "INCRBYFLOAT q# 0.5; EXPIRE q# 100; PERSIST q#; WATCH x# y#; MULTI; INCR x#; EXEC; UNWATCH; "
    "MULTI; INCR x#; INCR y#; EXEC; DBSIZE; KEYS x*; EXISTS x# y# z#; DEL x# y#; "
    "FLUSHDB; DBSIZE"
)
# For an old build with collections: values that it writes, and commands that edit and read them.
COLLECTIONS = (
    "HSET h# a 1 b 2; RPUSH l# a b; SADD s# a; ZADD z# 1 a 2 b; XADD x# 1-1 a 1; "
    "XGROUP CREATE x# group 0; XREADGROUP GROUP group me STREAMS x# >; SETBIT b# 99 1; PFADD p# a"
)
SHARED_COLLECTIONS = (
    "HINCRBY h# a 1; HINCRBY h# a -1; HMGET h# a b; LPUSH l# c; BLPOP l# 0; LRANGE l# 0 -1; "
    "SADD s# b; SREM s# b; SMEMBERS s#; ZADD z# 3 c; ZPOPMAX z#; ZRANGE z# 0 -1 WITHSCORES; "
    "XRANGE x# - +; XPENDING x# group; BITPOS b# 1; PFCOUNT p#; PUBLISH c# hello; "
    "EVAL \"return redis.call('HLEN', KEYS[1])\" 1 h#"
)


class Cluster:
    def __init__(self, stack: contextlib.ExitStack, folder: Path, variant: str, old: Path) -> None:
        self.variant = variant
        self.old_version = run(old, "--version").split()[1]
        self.has_collections = self.old_version != "0.0.0"
        self.nodes = [ReleaseNode(stack, name, folder) for name in "abc"]
        (folder / "secret").write_text(secrets.token_hex(32) + "\n")

    def start(self, node: ReleaseNode, exe: Path, *extra: str) -> None:
        started = [it for it in self.nodes if it.has_started or it is node]
        others = ",".join(f"{HOST}:{it.ports['peer']}" for it in started if it is not node)
        flags = ["--join", others] if others else []
        flags += ["--secret-file", "secret"] if "secret" in self.variant else []
        flags += ["--data-dir", node.name] if "data-dir" in self.variant else []
        node.start(exe, *flags, *extra)

    def await_replicas(self) -> None:
        """Waits for what `/readyz` of the old build does not wait for."""

        def is_settled(node: ReleaseNode) -> bool:
            status = node.json("/v1/cluster?slots=false")
            return (
                (status["replicated"], status["moving"]) == (16384, 0)
                and sum(it["alive"] and it["primaries"] > 5000 for it in status["nodes"]) == 3
                and len(status["metadata"]["voters"] or []) == 3
                and not status["metadata"]["missing_voters"]
            )

        wait_until("the cluster has settled", lambda: all(map(is_settled, self.nodes)))


def on_collections(node: ReleaseNode, commands: str) -> list[str]:
    """Runs the commands, none of which may fail, on six sets of keys."""
    replies = node.resp(*(it for n in "012345" for it in commands.replace("#", n).split("; ")))
    assert not any(it.startswith("-") for it in replies), replies
    return replies


def fill(cluster: Cluster, node: ReleaseNode) -> None:
    if cluster.has_collections:
        on_collections(node, COLLECTIONS)
    node.json("/v1/cluster", "PATCH", SETTINGS)
    node.json("/v1/ns/pages", "PUT", NAMESPACE)
    writes = [f"SET {key} v{key}" for key in KEYS]
    writes += ["SELECT 3", *(f"SET {key} w{key} EX 7200" for key in KEYS)]
    replies = node.resp(*writes)
    assert replies == ["+OK"] * len(writes), (len(replies), set(replies))
    assert node.request("PUT", "/v1/keys/large", LARGE)[0] == 201
    for key in KEYS[:20]:
        node.json(f"/v1/ns/pages/keys/{key}", "PUT", key)


def contents(cluster: Cluster, node: ReleaseNode) -> dict[str, object]:
    """Reads everything that `fill` wrote, except the deadlines, and runs the shared commands."""
    reads = [f"GET {key}" for key in KEYS]
    namespace = node.json("/v1/ns/pages")
    found: dict[str, object] = {
        "entries": node.resp(*reads, "GET large", "TTL k0", "SELECT 3", *reads),
        **{f"commands {n}": node.resp(*SHARED.replace("#", n).split("; ")) for n in "012345"},
        "namespace": {name: it for name, it in namespace.items() if name.startswith((*NAMESPACE,))},
        # The released builds lack the field for stored settings, of which there are none.
        "settings": {"config": {}, **node.json("/v1/cluster?slots=false")["settings"]},
    }
    if cluster.has_collections:
        found["collections"] = on_collections(node, SHARED_COLLECTIONS)
    with contextlib.closing(node.connect_http()) as http:
        for key in KEYS[:20]:
            http.request("GET", f"/v1/ns/pages/keys/{key}")
            response = http.getresponse()
            assert response.status == 200 and "ttl=" in response.headers["Cache-Status"]
            found[key] = response.read(), response.headers["ETag"]
    return found


def deadlines_ms(node: ReleaseNode) -> list[int]:
    return [int(it[1:]) for it in node.resp("SELECT 3", *(f"PEXPIRETIME {k}" for k in KEYS))[1:]]


def check_features_are_refused(node: ReleaseNode) -> None:
    for command in NEW_FEATURES:
        [reply] = node.resp(command)
        assert reply.startswith("-") and "upgrade" in reply, (command, reply)
    status, text = node.request("PUT", "/v1/ns/db2", '{"layout":"single"}')
    assert status == 409, text


def upgrade(cluster: Cluster, old: Path, new: Path, stack: contextlib.ExitStack) -> None:
    a, b, c = cluster.nodes
    for node in cluster.nodes:
        cluster.start(node, old)
    cluster.await_replicas()
    fill(cluster, a)
    expected, deadlines = contents(cluster, a), deadlines_ms(a)
    assert min(deadlines) > 0
    load = Load(cluster.nodes)
    stack.callback(load.stop)

    def restart(node: ReleaseNode, exe: Path, *flags: str) -> None:
        print(f"  {node.name} -> {'old' if exe == old else 'new'}", *flags, flush=True)
        with load.restarting(node):
            node.stop()
            cluster.start(node, exe, *flags)
            if exe == old:
                cluster.await_replicas()
        for entry in cluster.nodes:
            for name, found in contents(cluster, entry).items():
                assert found == expected[name], (entry.name, name, found, expected[name])
        # Nodes agree on the wall time only to within 50 ms.
        assert all(abs(x - y) <= 100 for x, y in zip(deadlines_ms(node), deadlines, strict=True))

    # One variant rolls back in the middle of the upgrade, and one after its end.
    rolls_back_late = cluster.variant == "secret+data-dir"
    flags = ["--allow-plain-peers"] if rolls_back_late else []
    if cluster.variant == "secret":
        restart(a, new)
        restart(a, old)
    for node in a, b:
        restart(node, new, *flags)
        if not cluster.has_collections:
            check_features_are_refused(node)
    restart(c, new, *flags)
    if rolls_back_late:
        restart(c, old)
        if not cluster.has_collections:
            check_features_are_refused(a)
        restart(c, new)
    for node, (command, reply) in zip(itertools.cycle(cluster.nodes), NEW_FEATURES.items()):
        assert node.resp(command) == [reply], command
    a.json("/v1/ns/db2", "PUT", {"layout": "single"})
    enabled = {"0.2.0": 3, "0.3.0": 4}.get(cluster.old_version, 2)
    assert a.json("/v1/cluster/settings")["feature_version"] == enabled
    for version in range(enabled + 1, 6):
        a.json("/v1/cluster", "PATCH", {"feature_version": version})
        restart(b, new)
        assert b.json("/v1/cluster/settings")["feature_version"] == version
    load.stop()
    assert not load.failures, load.failures
    values = b.resp(*(f"GET {key}" for key in load.counters))[1::2]
    assert values == [str(count) for count in load.counters.values()]
    print(f"  {2 * load.rounds.total()} requests, none failed, no write lost", flush=True)


def replace_single_node(cluster: Cluster, old: Path, new: Path) -> None:
    a, b, _ = cluster.nodes
    cluster.start(a, old)
    fill(cluster, a)
    expected = contents(cluster, a)
    cluster.start(b, new)
    a.stop()
    assert contents(cluster, b) == expected
    assert b.resp(*NEW_FEATURES) == list(NEW_FEATURES.values())
    print("  the new node has everything", flush=True)


def main() -> None:
    if len(sys.argv) < 3 or not set(sys.argv[3:]) <= set(VARIANTS):
        sys.exit(__doc__)
    old, new = (Path(path).resolve() for path in sys.argv[1:3])
    for variant in sys.argv[3:] or VARIANTS:
        print(variant, flush=True)
        with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
            try:
                cluster = Cluster(stack, Path(folder), variant, old)
                if "single" in variant:
                    replace_single_node(cluster, old, new)
                else:
                    upgrade(cluster, old, new, stack)
            except Exception:
                for log in sorted(Path(folder).glob("*.log")):
                    print(f"== {log.name}\n{log.read_text()}")
                raise


if __name__ == "__main__":
    main()
