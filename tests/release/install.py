"""Installs the last commit outside the checkout, from its packaged crates and with Git.

Usage: install.py [packages|git]...

The builds are unoptimized and share CARGO_TARGET_DIR, by default target/unoptimized.
"""

import contextlib
import json
import os
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Any

from harness import ROOT, ReleaseNode, free_ports, run

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target/unoptimized")).resolve()
MANIFEST = """
[package]
name = "consumer"
edition = "2024"

[dependencies]
ringhold = "{version}"
tokio = {{ version = "1", features = ["rt", "net", "time"] }}
"""


def cargo(folder: Path, *words: str | Path) -> str:
    env = os.environ | {
        "CARGO_TARGET_DIR": str(TARGET),
        "CARGO_INCREMENTAL": "0",
        "CARGO_PROFILE_DEV_DEBUG": "0",
        "CARGO_PROFILE_DEV_OPT_LEVEL": "0",
    }
    return run("cargo", *words, cwd=folder, env=env)


def install_and_serve(folder: Path, *source: str | Path) -> None:
    cargo(folder, "install", "--debug", "--locked", "--root", folder, *source)
    with contextlib.ExitStack() as stack:
        # These ports are apart from those of the upgrade test, which may run at the same time.
        node = ReleaseNode(stack, "a", folder, free_ports(25000)).start(folder / "bin/ringhold")
        assert node.resp("SET greeting hello", 'EVAL "return 7" 0') == ["+OK", ":7"]
        assert node.request("GET", "/v1/keys/greeting") == (200, b"hello")
        assert b"<html" in node.request("GET", "/")[1]
        node.stop()


def needed_by(name: str, crates: dict[str, Any]) -> set[str]:
    """Returns a crate and the workspace crates that it is built from."""
    direct = {it["name"] for it in crates[name]["dependencies"] if it["kind"] != "dev"}
    return {name}.union(*(needed_by(it, crates) for it in direct if it in crates))


def unpack_crates(folder: Path) -> str:
    """Packages the public crates, makes them replace the registry's, and returns their version."""
    clone = folder / "clone"
    run("git", "clone", ROOT, clone)
    crates = json.loads(cargo(clone, "metadata", "--no-deps", "--format-version=1"))["packages"]
    public = sorted(it["name"] for it in crates if it["publish"] != [])
    needed = needed_by("ringhold-cli", {it["name"]: it for it in crates})
    assert public == sorted(needed), f"published: {public}, needed: {sorted(needed)}"
    version: str = next(it["version"] for it in crates if it["name"] == "ringhold-cli")
    # Installing them is the verification.
    cargo(clone, "package", "--locked", "--no-verify", *(f"--package={it}" for it in public))
    shutil.rmtree(clone)
    patches = "[patch.crates-io]\n"
    for name in public:
        run("tar", "-xmf", TARGET / f"package/{name}-{version}.crate", "-C", folder)
        for file in "LICENSE-APACHE", "LICENSE-MIT", "README.md":
            packaged = (folder / f"{name}-{version}" / file).read_text()
            assert len(packaged.splitlines()) > 10, f"{name}: {file} is not the full text"
        if name != "ringhold-cli":
            patches += f'{name} = {{ path = "{name}-{version}" }}\n'
    (folder / ".cargo").mkdir()
    (folder / ".cargo/config.toml").write_text(patches)
    return version


def packages(folder: Path) -> None:
    version = unpack_crates(folder)
    cli = folder / f"ringhold-cli-{version}"
    # This records the patches in the lock file, and keeps all other versions.
    cargo(cli, "update", "--workspace")
    install_and_serve(folder, "--path", cli)
    print("the binary from the packages serves", flush=True)

    consumer = folder / "consumer"
    (consumer / "src").mkdir(parents=True)
    (consumer / "Cargo.toml").write_text(MANIFEST.format(version=version))
    shutil.copy(cli / "Cargo.lock", consumer)
    shutil.copy(Path(__file__).with_name("consumer.rs"), consumer / "src/main.rs")
    cargo(consumer, "run")
    print("the packaged library works as a dependency", flush=True)


def git(folder: Path) -> None:
    run("git", "clone", "--bare", ROOT, folder / "ringhold.git")
    install_and_serve(folder, "--git", (folder / "ringhold.git").as_uri(), "ringhold-cli")
    print("the binary from Git serves", flush=True)


if __name__ == "__main__":
    ways = {"packages": packages, "git": git}
    for way in sys.argv[1:] or ways:
        with tempfile.TemporaryDirectory() as outside:
            ways[way](Path(outside))
