#!/usr/bin/env python3
"""Measures the figures of docs/performance.md on the current commit, and draws its plots.

It needs valkey-server 9.1 with its tools, memcached, nutcracker and micromamba in PATH, the Python
packages matplotlib, redis and Django, and an otherwise idle machine. The reports are collected in
target/bench/figures. The server is built as for a release. RINGHOLD_EXE measures another binary,
which must be outside target/dist, because the build replaces the programs there. The parts that
begin with `plain-` measure the README's `cargo build --release`.
"""

import argparse
import hashlib
import importlib
import json
import os
import shutil
import statistics
import subprocess
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
REPORTS = ROOT / "target/bench"
FIGURES = REPORTS / "figures"
DIGEST = FIGURES / "server.sha256"
PLOTS = ROOT / "docs/plots"
SERVER = os.environ.get("RINGHOLD_EXE", str(ROOT / "target/dist/ringhold"))
PLAIN_SERVER = str(ROOT / "target/release/ringhold")
PLAIN_PARTS = ("node", "home", "spread", "get-1", "transactions", "ways", "features", "features-home", "features-logged")
SINGLE_NODE = ("get-1", "set-1", "get-16", "set-16", "get-16-memcached")
BENCHMARKS = {
    "node": "shapes --layout node",
    "container": "shapes --layout node --io-uring false",
    "home": "shapes --layout home",
    "spread": "shapes --layout spread",
    **{case: f"peers --case {case} --rounds 5 --secs 1" for case in SINGLE_NODE},
    "proxy": "cluster --part forward --rounds 3",
    "memory": "memory --entries 2000000 --lens other",
    "hit-ratio": "hit-ratio servers --traces TRACES --budget-mib 64 --of whole",
    "failover": "beside",
    "kill": "failover --fault kill --rounds 12",
    "stop": "failover --fault stop --rounds 6 --gap-secs 11",
    "stop-repeated": "failover --fault stop --rounds 6",
    "changes": "operations --rounds 3",
    "migration": "cluster --part latency --rate-mib 64 --rounds 3",
    "restart": "snapshot --rounds 3",
}
OWN_NETWORK = ("unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && "$@"', "sh")
# Programs that print their report.
SCRIPTS = {
    "transactions": (".ci/apps", "throughput"),
    "shifts": (sys.executable, "bench/shifts.py", "SERVER"),
    "features": (sys.executable, "bench/features.py", "SERVER"),
    "features-home": (sys.executable, "bench/features.py", "SERVER", "--nodes", "3"),
    "features-logged": (sys.executable, "bench/features.py", "SERVER", "--nodes", "3", "--logged"),
    "ways": (sys.executable, "bench/ways.py", "SERVER"),
    "write-log": (sys.executable, "bench/write_log.py", "SERVER"),
    "caching": (sys.executable, "bench/caching.py", "SERVER"),
    "resync": (*OWN_NETWORK, sys.executable, "bench/resync.py", "SERVER"),
    "backup": (*OWN_NETWORK, sys.executable, "bench/backup.py", "SERVER"),
}
OURS, OTHERS = "#0b6bcb", "#8c96a3"


def server_digest() -> str:
    return hashlib.sha256((ROOT / SERVER).read_bytes()).hexdigest()


def start_run() -> None:
    """Builds the programs and deletes the earlier reports, so that all are of one binary."""
    subprocess.run([".ci/pgo", "ringhold-bench"], cwd=ROOT, check=True)
    subprocess.run(["cargo", "build", "--release", "--locked"], cwd=ROOT, check=True)
    shutil.rmtree(FIGURES, ignore_errors=True)
    FIGURES.mkdir(parents=True)
    DIGEST.write_text(server_digest())


def measure(part: str, traces: Path) -> None:
    name = part.removeprefix("plain-")
    server = SERVER if name == part else PLAIN_SERVER
    words = SCRIPTS.get(name) or ("target/dist/ringhold-bench", *BENCHMARKS[name].split())
    placeholders = {"TRACES": str(traces), "SERVER": server}
    command = ["env", f"RINGHOLD_EXE={server}", *(placeholders.get(it, it) for it in words)]
    if name in SCRIPTS:
        (FIGURES / f"{part}.txt").write_bytes(subprocess.check_output(command, cwd=ROOT))
        return
    subprocess.run(command, cwd=ROOT, check=True)
    newest = max(REPORTS.glob("*.json"), key=lambda it: it.stat().st_mtime)
    for suffix in ".json", ".md":
        shutil.move(newest.with_suffix(suffix), FIGURES / f"{part}{suffix}")


def figures_of(name: str) -> Any:
    return json.loads((FIGURES / f"{name}.json").read_text())["figures"]


def new_plot(row_count: int, label: str) -> Any:
    pyplot = importlib.import_module("matplotlib.pyplot")
    pyplot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "0", "font.size": 10})
    _, axes = pyplot.subplots(figsize=(7.5, 1 + 0.3 * row_count), layout="constrained")
    axes.spines[["top", "right"]].set_visible(False)
    axes.invert_yaxis()
    axes.set_xlabel(label)
    return axes


def save(axes: Any, name: str) -> None:
    axes.figure.savefig(PLOTS / f"{name}.svg", metadata={"Date": None, "Creator": None})


def plot_bars(name: str, label: str, bars: dict[str, float], text: str) -> None:
    axes = new_plot(len(bars), label)
    colors = [OURS if it.lower() == "ringhold" else OTHERS for it in bars]
    names = [it[0].upper() + it[1:] if it != "memcached" else it for it in bars]
    axes.bar_label(axes.barh(names, list(bars.values()), color=colors), fmt=text, padding=3)
    axes.margins(x=0.1)
    save(axes, name)


def plot_commands() -> None:
    rows = (FIGURES / "node.md").read_text().splitlines()
    names = [it.split("|")[1].strip().replace("`", "") for it in rows if it.startswith("| ")][1:-1]
    axes = new_plot(len(names), "Valkey's CPU time / Ringhold's (Ringhold wins above 1)")
    axes.scatter(figures_of("node")["node"], names, color=OURS, label="One node")
    label = "Three nodes, on the home, against\nValkey with a replica"
    axes.scatter(figures_of("home")["home"], names, color="#d9730d", marker="s", label=label)
    axes.axvline(1, color=OTHERS)
    axes.set_xscale("log", base=2)
    axes.xaxis.set_major_formatter("{x:g}")
    axes.grid(axis="y", color="#e5e8ec")
    axes.set_axisbelow(True)
    axes.figure.legend(loc="outside upper center", ncols=2, frameon=False)
    save(axes, "commands")


def plot() -> None:
    PLOTS.mkdir(exist_ok=True)
    plot_commands()
    waits = {it: statistics.median(of["killed"]) / 1e3 for it, of in figures_of("failover").items()}
    plot_bars("failover", "Seconds from kill -9 until a write is acknowledged", waits, "%.2f s")
    traces = [row["runs"] for row in figures_of("hit-ratio")[0]["rows"]]
    means = {
        runs[0]["server"]: statistics.mean(it["hits"] for it in runs)
        for runs in zip(*traces, strict=True)
    }
    plot_bars("hit-ratio", "Mean hit ratio with 64 MiB per process, percent", means, "%.1f")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("traces", type=Path, help="the folder of traces, see docs/performance.md")
    names = [*BENCHMARKS, *SCRIPTS, *(f"plain-{it}" for it in PLAIN_PARTS)]
    parser.add_argument("--only", nargs="*", choices=names, help="keep the build and the other reports")
    args = parser.parse_args()
    for package in "matplotlib", "redis", "django":
        importlib.import_module(package)
    if args.only is None:
        start_run()
    elif not DIGEST.exists() or DIGEST.read_text() != server_digest():
        raise SystemExit(f"there are no reports of {SERVER}: run without --only")
    for name in names if args.only is None else args.only:
        measure(name, args.traces.resolve())
    plot()


if __name__ == "__main__":
    main()
