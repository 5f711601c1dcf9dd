#!/bin/sh
# Builds the last stage of the Dockerfile around a binary for this machine. It takes the shell and
# the libraries from this machine too, so it needs Debian, but no registry.
#
#     deploy/image.sh BINARY TAG
set -eu
if [ $# -ne 2 ]; then
    echo "usage: $0 BINARY TAG" >&2
    exit 2
fi
here=$(dirname "$0")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umask 022

install --strip "$1" "$work/ringhold"
"$here/rootfs.sh" "$work/ringhold" "$work/image/out"
sed -n 's/--from=build //; /^FROM scratch/,$p' "$here/Dockerfile" >"$work/image/Dockerfile"
docker build --quiet --tag "$2" "$work/image"
