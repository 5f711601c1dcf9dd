# The scripts need Debian 12, root, network namespaces and a Docker engine of their own.
name: Run on Debian
on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --volume /var/lib/docker
    env:
      DOCKER_HOST: unix:///run/inner-docker.sock
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
      # Docker can limit a container's memory only if the root cgroup delegates its controllers, and
      # a cgroup that has processes cannot.
      - run: |
          cd /sys/fs/cgroup
          mkdir job
          processes=$(cat cgroup.procs)
          for pid in $processes; do echo "$pid" >job/cgroup.procs || true; done
          echo '+cpu +cpuset +io +memory +pids' >cgroup.subtree_control
      - run: |
          apt-get update
          apt-get install -y docker.io docker-compose iproute2 python3-venv
          git config --global --add safe.directory "$PWD"
          setsid dockerd --host "$DOCKER_HOST" >/var/log/dockerd.log 2>&1 &
          timeout 60 sh -c 'until docker info; do sleep 1; done'
      - run: ${{ inputs.command }}
      - uses: actions/upload-artifact@v4
        with:
          name: ringhold
          path: target/artifacts
          if-no-files-found: ignore
