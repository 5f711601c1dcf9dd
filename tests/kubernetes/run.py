"""Runs steps.py on a Kubernetes cluster inside one container that has no network.

Usage: run.py BINARY ROOT_ARCHIVE TOOLS LOGS [STEP...]

TOOLS is a conda environment with Kubernetes. LOGS receives the logs of Kubernetes and of every pod.
"""

import contextlib
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from harness import ROOT, build_image, run

NAME = f"ringhold-kubernetes-{os.getpid()}"
CONTAINER = """
    --network=none --hostname=machine --cgroupns=private --tmpfs=/run:exec
    --cap-add=SYS_ADMIN --cap-add=NET_ADMIN --cap-add=SYS_PTRACE
    --security-opt=seccomp=unconfined --security-opt=apparmor=unconfined
    --security-opt=systempaths=unconfined
    --volume=/var/lib/containerd --volume=/var/lib/kubelet --volume=/volumes
    --env=PATH=/usr/sbin:/usr/bin:/sbin:/bin:/tools/bin --env=KUBECONFIG=/run/kubernetes/config
    --env=PYTHONPATH=/repository/tests/release --env=PYTHONDONTWRITEBYTECODE=1
"""
# The kubelet and kube-proxy would change these.
HOST_SETTINGS = """
    vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys
    kernel/keys/root_maxbytes net/netfilter/nf_conntrack_max net/netfilter/nf_conntrack_buckets
    net/ipv4/ip_forward net/ipv4/conf/all/route_localnet
"""


def host_settings() -> dict[str, str]:
    paths = [Path("/proc/sys", name) for name in HOST_SETTINGS.split()]
    return {str(path): path.read_text() for path in paths if path.exists()}


def check_host_settings(before: dict[str, str]) -> None:
    after = host_settings()
    assert before.items() <= after.items(), f"the host's settings changed: {before} to {after}"
    print(f"ok   {len(before)} kernel settings of the host are unchanged")


def save_images(folder: Path, exe: Path, root_archive: str) -> Path:
    """Writes the images of Ringhold and of a pod's sandbox to one archive."""
    (folder / "pause").mkdir()
    with tarfile.open(root_archive) as root:
        program = root.extractfile("./usr/bin/catatonit")
        assert program
        (folder / "pause/pause").write_bytes(program.read())
    (folder / "pause/pause").chmod(0o755)
    dockerfile = 'FROM scratch\nCOPY pause /\nENTRYPOINT ["/pause", "-P"]\n'
    (folder / "pause/Dockerfile").write_text(dockerfile)
    images = [f"localhost/pause:{NAME}", f"localhost/ringhold:{NAME}"]
    with contextlib.ExitStack() as stack:
        run("docker", "build", "--tag", images[0], folder / "pause")
        stack.callback(run, "docker", "rmi", images[0])
        build_image(folder, exe, images[1])
        stack.callback(run, "docker", "rmi", images[1])
        run("docker", "save", "--output", folder / "images.tar", *images)
    return folder / "images.tar"


def main(exe: str, root_archive: str, tools: str, logs: str, *steps: str) -> int:
    shutil.rmtree(logs, ignore_errors=True)
    Path(logs).mkdir(parents=True)
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        stack.callback(check_host_settings, host_settings())
        images = save_images(Path(folder), Path(exe).resolve(), root_archive)
        run("docker", "import", root_archive, NAME)
        stack.callback(run, "docker", "rmi", NAME)
        mounts = [f"{images}:/images.tar:ro", f"{tools}:/tools:ro", f"{logs}:/var/log"]
        mounts += [f"{ROOT / it}:/repository/{it}:ro" for it in ("deploy", "tests")]
        flags = [f"--name={NAME}", f"--env=IMAGE_TAG={NAME}", *CONTAINER.split()]
        flags += [f"--volume={mount}" for mount in mounts]
        run("docker", "create", *flags, NAME, "/repository/tests/kubernetes/boot.sh")
        stack.callback(run, "docker", "rm", "--force", "--volumes", NAME)
        run("docker", "start", NAME)
        script = ["python3", "-u", "/repository/tests/kubernetes/steps.py", *steps]
        code = subprocess.call(["docker", "exec", NAME, *script])
        if code:
            subprocess.call(["docker", "logs", NAME])
            print(f"the logs are in {logs}", file=sys.stderr)
        return code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
