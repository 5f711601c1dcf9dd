#!/bin/sh
# Lays out the image's files: the binary with its shared libraries, and an empty data directory.
#
#     deploy/rootfs.sh BINARY DIRECTORY
set -eu
binary=$1 out=$2

install -D "$binary" "$out/root/usr/local/bin/ringhold"
ldd "$binary" | grep -o '/[^ ]*' | while read -r library; do
    install -D "$library" "$out/root$library"
done
mkdir -p "$out/data"
