"""Runs the shell blocks of the README and the getting-started page, line by line.

Usage: unshare --map-root-user --net python3 manual.py BINARY

The network namespace makes the default ports private. BINARY stands in for what Cargo would build.
A comment `# prints: TEXT` gives a command's expected output.
"""

import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from harness import ROOT, TIMEOUT_SECONDS, run, wait_until

PAGES = ["README.md", "docs/guide/getting-started.md"]
# .ci/run runs the tests, and install.py covers installing.
SKIPPED = ["cargo test --workspace", "cargo install --locked --path crates/cli"]


@contextlib.contextmanager
def server(command: str, log: Path) -> Iterator[None]:
    """Runs a command as if in another terminal, and ends it with Ctrl-C."""
    with log.open("w") as file:
        process = subprocess.Popen(shlex.split(command), stderr=file, cwd=log.parent)
    try:
        wait_until("it starts", lambda: "try:" in log.read_text() or process.poll() is not None)
        assert process.poll() is None, log.read_text()
        yield
        # The pages remove each node that joins, and it then exits by itself.
        if "--join" not in command:
            process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT_SECONDS) == 0, log.read_text()
    finally:
        process.kill()


def check(page: str, folder: Path) -> None:
    blocks = re.findall(r"```sh\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    lines = "".join(blocks).replace("\\\n", "").splitlines()
    assert any("# prints: " in line for line in lines), f"{page} has no output to check"
    log = folder / "server.log"
    with contextlib.ExitStack() as terminal:
        for line in lines:
            command, _, comment = (part.strip() for part in line.partition(" # "))
            command = command.replace("cargo run --release --", "ringhold")
            if command in SKIPPED:
                continue
            print(f"{page}: {command}", flush=True)
            if re.match(r"ringhold (serve|dev)\b", command):
                if "--join" not in command:
                    terminal.close()
                log = folder / f"server-{lines.index(line)}.log"
                terminal.enter_context(server(command, log))
                continue
            if "PID" in command:
                command = command.replace("PID", re.findall(r"pid (\d+)", log.read_text())[0])
            output = run("bash", "-c", command, cwd=folder, timeout=TIMEOUT_SECONDS)
            if comment.startswith("prints: "):
                assert output == comment.removeprefix("prints: "), output


def main(exe: Path) -> None:
    if run("ip", "link", "show", "up"):
        sys.exit(__doc__)
    run("ip", "link", "set", "lo", "up")
    with tempfile.TemporaryDirectory() as name:
        Path(name, "ringhold").symlink_to(exe)
        Path(name, ".curlrc").write_text("fail-with-body\n")
        os.environ.update(PATH=f"{name}:{os.environ['PATH']}", CURL_HOME=name, no_proxy="*")
        os.environ["XDG_STATE_HOME"] = f"{name}/state"
        # The second walk through the README finds the directories of the first.
        for page in [PAGES[0], *PAGES]:
            check(page, Path(name))


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
