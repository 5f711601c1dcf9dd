"""A read-only stand-in for an API server, so that the chart's `lookup` finds an installed release.

It validates nothing. helm_upgrade.py has the checks that need a real server.
"""

import contextlib
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

KINDS = {
    "v1": ["ConfigMap", "Service", "ServiceAccount"],
    "apps/v1": ["StatefulSet"],
    "policy/v1": ["PodDisruptionBudget"],
    "rbac.authorization.k8s.io/v1": ["Role", "RoleBinding"],
}


def root_of(version: str) -> str:
    return f"/apis/{version}" if "/" in version else f"/api/{version}"


def documents(objects: list[Any]) -> dict[str, Any]:
    """Returns the replies by path, for discovery and for the objects in the namespace `apps`."""
    groups = [
        {"name": it.split("/")[0], "versions": [{"groupVersion": it, "version": "v1"}]}
        for it in KINDS
        if "/" in it
    ]
    found: dict[str, Any] = {
        "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
        "/api": {"versions": ["v1"]},
        "/apis": {"groups": groups},
    }
    for version, kinds in KINDS.items():
        resources = [{"name": f"{it.lower()}s", "kind": it, "namespaced": True} for it in kinds]
        found[root_of(version)] = {"groupVersion": version, "resources": resources}
        for kind in kinds:
            path = f"{root_of(version)}/namespaces/apps/{kind.lower()}s"
            items = [it for it in objects if it["kind"] == kind]
            found[path] = {"apiVersion": version, "kind": f"{kind}List", "items": items}
            found |= {f"{path}/{it['metadata']['name']}": it for it in items}
    return found


@contextlib.contextmanager
def serving(work: Path, objects: list[Any]) -> Iterator[Path]:
    """Serves the objects on loopback, and yields the path of a kubeconfig file."""
    replies = documents(objects)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            reply = replies.get(self.path.split("?")[0])
            self.send_response(200 if reply else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(reply).encode() if reply else b"")

        def log_message(self, *_args: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        cluster = {"server": f"http://127.0.0.1:{server.server_port}"}
        settings = {
            "clusters": [{"name": "stub", "cluster": cluster}],
            "contexts": [{"name": "stub", "context": {"cluster": "stub"}}],
            "current-context": "stub",
        }
        config = work / "stub-kubeconfig"
        config.touch(0o600)
        config.write_text(json.dumps(settings))
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield config
        finally:
            server.shutdown()
