"""Checks a release before the previous one: its running cluster is refused, and its files open.

Usage: outdated.py OLD_BINARY NEW_BINARY
"""

import contextlib
import sys
import tempfile
from functools import partial
from pathlib import Path

from harness import TIMEOUT_SECONDS, ReleaseNode, run, wait_until
from nodes import HOST, Node
from upgrade import Cluster, contents, feature_version, fill


def launch(cluster: Cluster, node: ReleaseNode, exe: Path) -> None:
    """Starts a node without waiting for it, because it needs the others to become ready."""
    Node.start(node, exe, *cluster.flags(node))


def files_of(node: ReleaseNode) -> dict[Path, bytes]:
    """Leaves out the empty file with which a node tests and reserves its directory."""
    return {it: it.read_bytes() for it in node.folder.glob(f"{node.name}*/*") if it.stat().st_size}


def check_refusal(node: ReleaseNode) -> None:
    assert node.process.wait(TIMEOUT_SECONDS) == 1
    assert "upgrade all nodes to 0.4.0 first" in node.log.read_text().splitlines()[-1]


def running(cluster: Cluster, old: Path, new: Path) -> None:
    a, _, c = cluster.nodes
    with contextlib.ExitStack() as stack:
        newcomer = ReleaseNode(stack, "d", a.folder)
        Node.start(newcomer, new, "--join", f"{HOST}:{a.ports['peer']}")
        check_refusal(newcomer)
    assert [it["name"] for it in a.json("/v1/cluster?slots=false")["nodes"]] == ["a", "b", "c"]
    c.stop()
    before = files_of(c)
    launch(cluster, c, new)
    check_refusal(c)
    assert before and files_of(c) == before
    cluster.start(c, old)
    assert c.resp("GET k1") == ["$3", "vk1"]


def stopped(cluster: Cluster, old: Path, new: Path, returning_count: int) -> None:
    """Restarts some nodes after a planned stop with snapshots, or else after a power cut."""
    first, returning = cluster.nodes[0], cluster.nodes[-returning_count:]
    expected = contents(first) if "snapshots" in cluster.variant else None
    if expected:
        run(old, "cluster", "stop", "--endpoint", f"http://{first.address()}")
        assert [it.process.wait(TIMEOUT_SECONDS) for it in cluster.nodes] == [0, 0, 0]
    for node in cluster.nodes:
        node.process.kill()
    for node in returning:
        node.process.wait()
        launch(cluster, node, new)
    if expected and first not in returning:
        # With `auto_reset` off, the cluster leaves the decision to the operator.
        remove = partial(node.cli, "node", "remove", first.name, "--dead", "--force")
        wait_until("the missing node is removed", lambda: remove().returncode == 0)
    for node in returning:
        node.await_ready()
        wait_until("the cluster is upgraded", partial(lambda it: feature_version(it) == 5, node))
        assert node.json("/v1/ns/pages")["quota"] == 16 << 20
        assert node.resp("SET new 1", "RENAME new newer") == ["+OK", "+OK"]
        assert not expected or contents(node) == expected


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    old, new = (Path(path).resolve() for path in sys.argv[1:])
    # The earlier releases cannot stop a cluster as a whole.
    can_stop = run(old, "--version").split()[1] >= "0.2.0"
    for variant in ["data-dir", "data-dir+snapshots"][: 1 + can_stop]:
        for name, check in {
            "running": partial(running),
            "stopped": partial(stopped, returning_count=3),
            "stopped, and one never returns": partial(stopped, returning_count=2),
        }.items():
            print(variant, name, flush=True)
            with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
                cluster = Cluster(stack, Path(folder), variant)
                with cluster.showing_logs():
                    for node in cluster.nodes:
                        cluster.start(node, old)
                    cluster.await_replicas()
                    if "snapshots" in variant:
                        fill(node)
                    node.json("/v1/ns/pages", "PUT", {"quota": "16MiB"})
                    assert node.resp("SET k1 vk1") == ["+OK"]
                    check(cluster, old, new)


if __name__ == "__main__":
    main()
