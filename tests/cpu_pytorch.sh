#!/usr/bin/env bash
# Prints the path of the oldest supported Python, with a CPU build of the oldest supported PyTorch: cpu_pytorch.sh
#
# They come from conda-forge, into ~/.cache. Unlike the environment of pytorch.sh, this one is small enough for a demo
# or an image.
set -euo pipefail
release=$(dirname "$0")/../release
# The build with OpenBLAS is much smaller than the one with MKL.
folder=$("$release/python.sh" "$release/conda_install.py" pytorch 2.7 python=3.12 'pytorch * cpu_generic*' numpy)
if [ ! -e "$folder/compiled" ]; then
    # Tests write no bytecode, and would compile these modules at every start.
    PYTHONDONTWRITEBYTECODE='' "$folder/bin/python3" -c 'import torch._dynamo, torch.distributed.fsdp' >&2
    touch "$folder/compiled"
fi
echo "$folder/bin/python3"
