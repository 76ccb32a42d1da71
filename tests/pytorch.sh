#!/usr/bin/env bash
# Prints the path of a Python that has PyTorch, transformers and Lightning, for tests and benchmarks:
# pytorch.sh [PACKAGE...]
#
# It has the newest supported versions. The environment is below build/venv-compat, and is made from PyPI
# when it is missing and kept between runs (5.6 GB, over a minute: PyPI's PyTorch for Linux brings CUDA's
# libraries). PYTORCH=PATH names another Python that has them. Further packages are installed beside it, in
# build/venv-FIRST, so that others do not get their dependencies. VENV_PYTHON=3.12 selects an older Python, for
# releases that have no build for the newest.
set -euo pipefail
cd "$(dirname "$0")/.."
version=${VENV_PYTHON:-3.15}
venv=$PWD/build/venv-compat${VENV_PYTHON:+-$version}
# The newest versions of worker/python/diloco/_libraries/versions.py.
packages=(torch==2.16.0 transformers==5.27.1 accelerate==1.16.0 lightning==2.6.6 datasets==5.3.0 peft==0.22.0
    torchdata==0.11.0 webdataset==1.0.2 numpy torchvision timm pytest rich)
has_all() { # has_all PYTHON
    # A Python that the user names may have any versions, from PyTorch 2.7 on.
    "$1" - "${PYTORCH:-}" "$version" "${packages[@]}" 2> /dev/null << 'END'
import importlib.metadata
import sys
assert sys.version.startswith(sys.argv[2] + ".") or sys.argv[1]
for name, _, pinned in (package.partition("==") for package in sys.argv[3:]):
    assert pinned in ("", importlib.metadata.version(name).partition("+")[0]) or sys.argv[1]
assert tuple(map(int, importlib.metadata.version("torch").split(".")[:2])) >= (2, 7)
END
}
mkdir -p build
exec 9> build/venv-compat.lock # Tests run side by side, and one of them makes it.
flock 9
python=${PYTORCH:-$venv/bin/python}
if ! has_all "$python"; then
    [ -z "${PYTORCH:-}" ] || { echo "pytorch.sh: PYTORCH=$PYTORCH lacks one of: ${packages[*]%%=*}, with torch 2.7 or later" >&2; exit 1; }
    echo "making $venv (${packages[*]} from PyPI)" >&2
    rm -rf "$venv"
    base=$(tests/find_python.sh "$version")
    "$base" -m venv "$venv" >&2
    # Compiling all modules takes as long as installing them, and few are ever imported.
    "$venv/bin/pip" install --quiet --no-cache-dir --no-compile "${packages[@]}" >&2
    PYTHONDONTWRITEBYTECODE='' "$python" -c 'import torch._dynamo, torch.distributed.fsdp, torch.distributed.run' >&2
fi
if [ $# -gt 0 ]; then
    more=$PWD/build/venv-${1%%=*}
    if [ "$(cat "$more/packages" 2> /dev/null)" != "$python $*" ]; then
        echo "making $more ($* from PyPI)" >&2
        rm -rf "$more"
        "$python" -m venv "$more" >&2
        where='import site; print(site.getsitepackages()[0])'
        "$python" -c "$where" > "$("$more/bin/python" -c "$where")/pytorch.pth"
        "$more/bin/pip" install --quiet --no-cache-dir "$@" >&2
        echo "$python $*" > "$more/packages"
    fi
    python=$more/bin/python
fi
echo "$python"
