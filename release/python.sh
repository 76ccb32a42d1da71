#!/usr/bin/env bash
# Runs a script of the release build with the tools of requirements.txt: python.sh SCRIPT [ARGUMENT...].
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
venv=$root/build/venv-release

mkdir -p "$root/build"
exec 9> "$venv.lock" # Several tests share the release build.
flock -w 7200 9
if ! cmp -s "$root/release/requirements.txt" "$venv/requirements.txt"; then
    python3 -c 'import sys; sys.exit("The release build needs Python 3.10 or newer." if sys.version_info < (3, 10) else 0)'
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check -r "$root/release/requirements.txt" >&2
    cp "$root/release/requirements.txt" "$venv/"
fi
PATH=$venv/bin:$PATH PYTHONPATH=$root/release/images exec python3 "$@"
