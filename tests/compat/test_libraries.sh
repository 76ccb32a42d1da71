#!/usr/bin/env bash
# Tests the oldest supported libraries, the catalogs of models, optimizers and idioms, other libraries and tools:
# test_libraries.sh --build DIR.
set -euo pipefail
cd "$(dirname "$0")/../.."
export HF_HUB_OFFLINE=1
# Old releases get a Python of their time.
old_pytorch() { VENV_PYTHON=3.12 tests/pytorch.sh "$@"; }
python=$(tests/pytorch.sh)
oldest=$(old_pytorch torch==2.7.1 torchvision==0.22.1 transformers==4.57.6 accelerate==1.3.0 peft==0.14.0 \
    datasets==3.2.0 lightning==2.5.0 webdataset==0.2.111 torchdata==0.10.1)
"$oldest" tests/compat/test_oldest.py "$@"
"$oldest" tests/integration/test_python_trainers.py "$@" trainer lightning rates restarts frozen
"$oldest" tests/integration/test_python_adapters.py "$@"
oldest_jax=$(tests/jax.sh oldest)
for test in tests/integration/test_jax_*.py; do "$oldest_jax" "$test" "$@"; done

titan=$(VENV_PYTHON=3.14 tests/pytorch.sh torchtitan==0.4.0) # It needs Grain, which has no build for 3.15.
"$python" tests/compat/test_roles.py transformers
"$titan" tests/compat/test_roles.py torchtitan
"$titan" tests/compat/test_optimizers.py "$@" torchtitan
"$(tests/pytorch.sh bitsandbytes==0.51.0 --no-deps schedulefree==1.4.1 torchao==0.18.0 galore-torch==1.0 tensorly scipy \
    lomo-optim==0.1.1 grokadamw==0.1.2 apollo-torch==1.0.3 torch-optimi==0.3.3)" \
    tests/compat/test_optimizers.py "$@" pytorch trainer paged

"$python" tests/compat/test_idioms.py "$@"
stacks=$(tests/pytorch.sh diffusers==0.44.0 sentence-transformers==6.3.0 litdata==0.2.78 --no-compile)
# Mosaic Streaming's own requirements would bring the clients of four clouds and an older transformers.
"$stacks" -m pip install --quiet --no-compile --no-deps mosaicml-streaming==0.13.0 Brotli python-snappy cramjam xxhash \
    zstd catalogue
"$stacks" tests/compat/test_stacks.py "$@"
# Its own choice of OpenCV needs a display's libraries.
yolo=$(tests/pytorch.sh ultralytics==8.4.255 --no-deps --no-compile)
"$yolo" -m pip install --quiet --no-compile --no-warn-conflicts opencv-python-headless matplotlib polars
"$yolo" tests/compat/test_ultralytics.py "$@"

trackers=$(tests/pytorch.sh mlflow-skinny==3.19.0 wandb==0.32.0)
"$trackers" tests/compat/test_trackers.py "$@"
"$trackers" tests/compat/test_tracker_outages.py "$@"
"$(old_pytorch wandb==0.21.3 mlflow-skinny==2.20.4)" tests/compat/test_trackers.py "$@" trainer outside
# LLaMA-Factory requires datasets 4.0 or older, which fails on Python 3.14 and later.
"$(old_pytorch llamafactory==0.9.5 kernels==0.12.1)" tests/compat/test_tools.py "$@" llamafactory
# Axolotl's own requirements would bring another PyTorch and many GPU kernels.
check_axolotl() { # check_axolotl PYTHON MISTRAL_COMMON ARGUMENT...
    "$1" -m pip install --quiet --no-compile --no-warn-conflicts httpx kernels-data addict fire colorama numba \
        evaluate==0.4.1 art python-dotenv posthog==6.7.11 wandb einops "mistral-common==$2" fastcore nvidia-ml-py \
        sentencepiece scipy
    "$1" tests/compat/test_tools.py "${@:3}" axolotl
}
# The mistral-common that it pins refuses Python 3.15.
axolotl=$(VENV_PYTHON=3.14 tests/pytorch.sh axolotl==0.21.0 --no-deps transformers==5.20.1 huggingface_hub==1.31.0 \
    peft==0.21.2 accelerate==1.15.0 datasets==5.0.1 trl==1.14.1 'kernels<0.18' bitsandbytes==0.50.2 torchao==0.18.0 \
    axolotl-contribs-lgpl==0.0.7 axolotl-contribs-mit==0.0.6)
check_axolotl "$axolotl" 1.12.0 "$@"
# An environment is named after its first package, so that differs here.
axolotl=$(old_pytorch trl==1.9.0 axolotl==0.19.0 --no-deps transformers==5.16.1 huggingface_hub==1.17.0 peft==0.20.0 \
    accelerate==1.13.0 datasets==4.8.4 'kernels<0.17' bitsandbytes==0.50.2 torchao==0.17.0 \
    axolotl-contribs-lgpl==0.0.7 axolotl-contribs-mit==0.0.6)
check_axolotl "$axolotl" 1.11.5 "$@"

tests/deps.sh deepspeed
"$(tests/pytorch.sh deepspeed==0.20.4)" tests/compat/test_deepspeed_zero.py "$@"
