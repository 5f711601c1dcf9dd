#!/bin/bash
# Converts between the committed archives in fuzz/seeds and the ignored fuzz/corpus.
#
#     fuzz/corpus.sh unpack [TARGET...]    adds the archived inputs to the corpus
#     fuzz/corpus.sh pack [TARGET...]      minimizes the corpus and archives it (needs cargo-fuzz)
#
# Without a target, the command applies to all of them.
set -euo pipefail
cd "$(dirname "$0")"

unpack() {
    mkdir -p "corpus/$1"
    if [[ -f seeds/$1.tar.xz ]]; then tar -xJf "seeds/$1.tar.xz" -C "corpus/$1"; fi
}

pack() {
    unpack "$1"
    cargo fuzz cmin "$1" --sanitizer none
    mkdir -p seeds
    # Fixed metadata makes the archive depend only on the inputs.
    tar --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX \
        -cJf "seeds/$1.tar.xz" -C "corpus/$1" .
}

action=${1-}
if [[ $action != pack && $action != unpack ]]; then
    echo "usage: fuzz/corpus.sh pack|unpack [TARGET...]" >&2
    exit 2
fi
shift
targets=("$@")
if ((${#targets[@]} == 0)); then
    mapfile -t targets < <(basename -s .rs fuzz_targets/*.rs)
fi
for target in "${targets[@]}"; do
    if [[ ! -f fuzz_targets/$target.rs ]]; then
        echo "unknown fuzz target '$target': see fuzz/fuzz_targets" >&2
        exit 2
    fi
    "$action" "$target"
done
