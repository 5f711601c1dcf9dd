"""Runs RQ through partial failures of three nodes, and accounts for every acknowledged job.

Start it with `.ci/apps faults`. README.md describes the faults.
"""

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
import time
from collections import Counter

from faults import FAULTS, FaultyCluster
from nodes import wait_until
from queue_failover import HERE, LIBRARIES, Application

LOGS = HERE.parents[1] / "target/queue-faults"
# RQ keeps a job on the server while it runs, so a missing job has no excuse.
(RQ,) = [library for library in LIBRARIES if library.name == "RQ"]
DATABASES = {"sharded": 0, "single": 2}
COLUMNS = ["Acknowledged", "Run", "Still stored", "Run twice", "Worker exits"]


def trial(exe: str, fault: str) -> dict[str, Counter[str]]:
    """Runs one queue in each layout through a fault, and returns the counts of each."""
    shutil.rmtree(LOGS / fault, ignore_errors=True)
    (LOGS / fault).mkdir(parents=True)
    with contextlib.ExitStack() as stack:
        cluster = FaultyCluster(stack, exe, LOGS / fault, has_links=fault == "delay")
        apps: dict[str, Application] = {}
        for layout, database in DATABASES.items():
            apps[layout] = Application(RQ, cluster, LOGS / fault / layout, database)
            stack.callback(apps[layout].close)
        for app in apps.values():
            app.await_growth("run")
        FAULTS[fault](cluster)
        cluster.await_settled()
        for app in apps.values():
            app.await_growth("acknowledged")
            app.await_growth("run")
            app.producer.kill()
        for layout, app in apps.items():
            app.drain()
            if errors := dict(app.balancer.errors):
                print(f"{fault}, {layout}: error replies: {errors}", file=sys.stderr)
        wait_until("health reports no fault", lambda: not cluster.problems())
        return {layout: app.count() for layout, app in apps.items()}


def enter_namespaces() -> None:
    """Keeps the mounts and the firewall rules away from the host."""
    if os.environ.get("UNSHARED_PID") != str(os.getpid()):
        os.environ["UNSHARED_PID"] = str(os.getpid())
        os.execvp("unshare", ["unshare", "--mount", "--net", sys.executable, "-B", *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "mtu", "1500", "up"], check=True)


def main() -> str | None:
    """Prints the report. Returns what went wrong, if anything."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("exe", help="the Ringhold binary")
    parser.add_argument("faults", nargs="*", help=f"any of {', '.join(FAULTS)} (default: all)")
    args = parser.parse_args()
    if unknown := set(args.faults) - set(FAULTS):
        parser.error(f"there is no fault {min(unknown)}: choose from {', '.join(FAULTS)}")
    if os.geteuid() != 0:
        return "the faults need mounts and a firewall: run this as root"
    enter_namespaces()
    problems = []
    for fault in args.faults or FAULTS:
        start = time.monotonic()
        for layout, counts in trial(args.exe, fault).items():
            lost = counts["Acknowledged"] - counts["Run"] - counts["Still stored"]
            cells = ", ".join(f"{column.lower()} {counts[column]}" for column in COLUMNS)
            print(f"{fault}, {layout}: lost {lost}, {cells} ({time.monotonic() - start:.0f} s)")
            if lost:
                problems.append(f"{lost} jobs are lost: see {LOGS / fault / layout}")
    return "\n".join(problems) or None


if __name__ == "__main__":
    sys.exit(main())
