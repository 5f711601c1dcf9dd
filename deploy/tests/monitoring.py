"""Lets a real Prometheus scrape three nodes, and runs every Grafana query against it."""

import contextlib
import json
import re
import subprocess
import sys
import tempfile
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlencode

from cluster import cluster
from nodes import HOST, free_port, spawn, wait_until

ALERTS = Path("deploy/monitoring/alerts.yml").read_text()
GRAFANA = Path("deploy/monitoring/grafana.json").read_text()
GUIDE = Path("docs/guide/monitoring.md").read_text()


def fetch(port, path, method="GET", body=None):
    with contextlib.closing(HTTPConnection(HOST, port, 30)) as http:
        http.request(method, path, body, {"Accept": "text/plain"})
        return http.getresponse().read().decode()


def make_traffic(node):
    node.send("\r\n".join(f"SET k{n} v\r\nGET k{n}\r\nINCR k{n}" for n in range(10)))


def check_names(metrics):
    for name in re.findall(r"\bringhold_\w+", ALERTS + GRAFANA + GUIDE):
        assert re.search(rf"\b{name}\b", metrics), f"there is no metric {name}"
    for series in re.findall(r"ringhold_health_problem\{.*\}", ALERTS):
        assert series in metrics, f"there is no series {series}"


@contextlib.contextmanager
def prometheus(nodes):
    targets = [node.address("http") for node in nodes]
    job = {"job_name": "test", "scrape_interval": "500ms", "static_configs": [{"targets": targets}]}
    port = free_port()
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        Path(folder, "config").write_text(json.dumps({"scrape_configs": [job]}))
        args = ["--config.file=config", "--storage.tsdb.path=data", "--log.level=error"]
        address = f"--web.listen-address={HOST}:{port}"
        spawn(stack, ["prometheus", address, *args], cwd=folder)
        yield port


def await_data(port, node, query):
    for name, value in {"$job": "test", "$instance": ".*", "$__rate_interval": "1m"}.items():
        query = query.replace(name, value)

    def has_data():
        make_traffic(node)
        try:
            reply = json.loads(fetch(port, "/api/v1/query?" + urlencode({"query": query})))
        except (ConnectionError, json.JSONDecodeError):
            return False
        assert reply.get("errorType") != "bad_data", reply
        return any(it["value"][1] != "NaN" for it in reply.get("data", {}).get("result", []))

    wait_until(f"{query} returns data", has_data)


with cluster(sys.argv[1], 3) as nodes, prometheus(nodes) as port:
    fetch(nodes[0].port("http"), "/v1/ns/pages", "PUT", '{"quota":"64MiB"}')
    make_traffic(nodes[0])
    metrics = fetch(nodes[0].port("http"), "/metrics")
    subprocess.run(["promtool", "check", "metrics"], input=metrics, text=True, check=True)
    check_names(metrics)
    queries = [it["expr"] for panel in json.loads(GRAFANA)["panels"] for it in panel["targets"]]
    for query in queries:
        await_data(port, nodes[0], query)
    print(f"all {len(queries)} queries of the Grafana dashboard return data")
