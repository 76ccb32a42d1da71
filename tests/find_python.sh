#!/usr/bin/env bash
# Prints the path of a Python of the given version: find_python.sh 3.15
#
# If this machine has none that can make virtual environments, conda-forge's is installed below ~/.cache.
set -euo pipefail
release=$(dirname "$0")/../release
"python$1" -c 'import ensurepip, os, sys; print(os.path.realpath(sys.executable))' 2> /dev/null && exit
folder=$("$release/python.sh" "$release/conda_install.py" python "$1")
echo "$folder/bin/python$1"
