#!/usr/bin/env bash
# Prints the path of an earlier version's sources with their build: old_tree.sh COMMIT
#
# It is built once from the git history, in $OLD_TREES (default: build/old).
set -euo pipefail
cd "$(dirname "$0")/../.."
tree=$(realpath -m "${OLD_TREES:-build/old}/$1")
if [ ! -e "$tree/built" ]; then
    git cat-file -e "$1" || { echo "old_tree: commit $1 is missing; run git fetch --unshallow" >&2; exit 1; }
    mkdir -p "$tree"
    git archive "$1" | tar -x -C "$tree"
    # A newer compiler's warnings must not fail the build of an old version.
    make -C "$tree" -j"$(nproc)" SAN= DEBUG= WARN=-w all > /dev/null
    touch "$tree/built"
fi
echo "$tree"
