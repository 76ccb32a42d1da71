#!/usr/bin/env bash
# Runs the Trainer's tests with older transformers, the catalog of models, and DeepSpeed: test_libraries.sh --build DIR.
set -euo pipefail
cd "$(dirname "$0")/../.."
export HF_HUB_OFFLINE=1
python=$(tests/pytorch.sh)
for release in "4.48.3 0.21.4" "4.57.6 0.22.1"; do
    read -r transformers tokenizers <<< "$release"
    packages=$PWD/build/transformers-$transformers
    [ -d "$packages/transformers" ] || "$python" -m pip install --quiet --no-deps --no-compile --target "$packages" \
        "transformers==$transformers" "tokenizers==$tokenizers" huggingface_hub==0.36.0 accelerate==1.10.1 peft==0.14.0 \
        datasets==3.6.0
    echo "transformers $transformers"
    PYTHONPATH=$packages "$python" tests/integration/test_python_trainers.py "$@" trainer rates restarts frozen
    PYTHONPATH=$packages "$python" tests/integration/test_python_adapters.py "$@"
done
oldest=$(tests/pytorch.sh torch==2.6.0 torchvision==0.21.0 transformers==4.48.3 accelerate==1.3.0 peft==0.14.0 \
    datasets==3.2.0 lightning==2.5.0 webdataset==0.2.100 torchdata==0.10.1)
"$oldest" tests/integration/test_python_libraries.py "$@"
"$python" tests/compat/test_roles.py transformers
"$(tests/pytorch.sh torchtitan==0.4.0)" tests/compat/test_roles.py torchtitan
tests/deps.sh deepspeed
"$(tests/pytorch.sh deepspeed==0.20.4)" tests/compat/test_deepspeed_zero.py "$@"
