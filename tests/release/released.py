"""Runs a release's own black-box checks against today's binary, image files and chart.

Usage: released.py BINARY COMMIT [PART]...
Parts: clients, apps, sentinel, manual, image, chart, chart-upgrade

The checks, guides and Compose files are those of COMMIT, except for corrections.toml.
DEPLOY_COMMIT names a commit whose image files and chart are tested instead of today's.
"""

import os
import shlex
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from harness import ROOT, run

# Each command runs in the release's tree. Its first word is a script, which a release may lack.
PARTS = {
    "clients": [".ci/clients quick"],
    "apps": [".ci/apps all"],
    "sentinel": [".ci/apps sentinel"],
    "manual": [".ci/release manual"],
    "image": ["deploy/tests/compose.py {exe}", "deploy/tests/redis_image.py {exe}"],
    "chart": ["tests/release/chart.py {exe}", "deploy/tests/helm.py {exe} templates api pods"],
    # No release could test the upgrade from itself.
    "chart-upgrade": ["{root}/deploy/tests/helm_upgrade.py deploy/helm/ringhold {commit}"],
}


def check_out(commit: str, tree: Path) -> Path:
    """Makes a clone, because some checks read the history."""
    run("git", "clone", "--shared", "--no-checkout", ROOT, tree)
    run("git", "checkout", "--detach", commit, cwd=tree)
    return tree


def prepare(commit: str, folder: Path) -> Path:
    tree = check_out(commit, folder / "release")
    other = os.environ.get("DEPLOY_COMMIT")
    subject = check_out(other, folder / "subject") if other else ROOT
    shutil.rmtree(tree / "deploy/helm")
    kept = shutil.ignore_patterns("tests", "compose*.yaml")
    shutil.copytree(subject / "deploy", tree / "deploy", ignore=kept, dirs_exist_ok=True)
    corrections = tomllib.loads(Path(__file__).with_name("corrections.toml").read_text())
    for correction in corrections.get(commit[:8], []):
        file = tree / correction["file"]
        text = file.read_text()
        assert text.count(correction["old"]) == 1, f"a correction must match once: {correction}"
        file.write_text(text.replace(correction["old"], correction["new"]))
    return tree


def passes(tree: Path, script: str, *args: str) -> bool:
    if not (tree / script).exists():
        print(f"skip {script}: the release lacks it", flush=True)
        return True
    interpreter = sys.executable if script.endswith(".py") else "bash"
    return subprocess.call([interpreter, script, *args], cwd=tree) == 0


def main() -> None:
    if len(sys.argv) < 3 or not set(sys.argv[3:]) <= PARTS.keys():
        sys.exit(__doc__)
    exe, commit, failed = Path(sys.argv[1]).resolve(), sys.argv[2], []
    os.environ["RINGHOLD_EXE"] = str(exe)
    # The folder stays, with the logs of the checks.
    folder = ROOT / "target/released" / "-".join(sys.argv[2:])
    shutil.rmtree(folder, ignore_errors=True)
    tree = prepare(commit, folder)
    for part in sys.argv[3:] or PARTS:
        for command in PARTS[part]:
            words = [it.format(exe=exe, root=ROOT, commit=commit) for it in command.split()]
            print(f"== {commit}: {shlex.join(words)}", flush=True)
            if not passes(tree, *words):
                failed.append(f"{part} ({words[0]})")
    if failed:
        sys.exit(f"FAIL checks of {commit}: {', '.join(failed)}")
    print(f"ok   checks of {commit}")


if __name__ == "__main__":
    main()
