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
"$python" tests/compat/test_experts.py transformers
"$(tests/pytorch.sh torchtitan==0.4.0)" tests/compat/test_experts.py torchtitan
tests/deps.sh deepspeed
"$(tests/pytorch.sh deepspeed==0.20.4)" tests/compat/test_deepspeed_zero.py "$@"
