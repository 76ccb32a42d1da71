#!/usr/bin/env bash
# Collects what the worker image hands to learners in a stock PyTorch image: stage_package.sh LIBRARY FOLDER.
set -euo pipefail
root=$(dirname "$0")/../..
version=$(grep -m 1 -Po '"\K[^"]+' "$root/common/version.h")

install -D -m 644 -t "$2" "$root"/release/images/{start,installer,requirements_hook}.py
install -D -m 644 "$1" "$2/python/diloco/libdiloco.so"
find "$root/worker/python" -path '*/python/diloco/*' -type f \( -name '*.py' -o -name py.typed \) -printf '%P\0' |
    tar -C "$root/worker/python" --null -T - -c | tar -C "$2/python" -x
# With this, pip takes a requirement `diloco` as satisfied, and does not fetch some other package of that name.
mkdir -p "$2/python/diloco-$version.dist-info"
printf 'Metadata-Version: 2.1\nName: diloco\nVersion: %s\n' "$version" > "$2/python/diloco-$version.dist-info/METADATA"
