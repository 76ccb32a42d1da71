"""A learner with a buffer in every fragment: buffer_learner.py c|pytorch [STEP_SECONDS [FIRST_BUFFER_LENGTH]]

Each step sets the buffers to a random multiple of a pattern. Any mean of them is such a multiple too, so the distance
from one is the exchange's error. The learner ends by writing the largest error, and the hashes of its tensors."""
import ctypes
import hashlib
import json
import os
import pathlib
import random
import sys
import time

import trainer

LAYERS, SIDE, LENGTH = 4, 256, 300
WEIGHT, BUFFER = 0, 2  # enum diloco_tensor_role
ENV = os.environ


def with_c(patterns):
    library, handle, error = ctypes.CDLL(ENV["DILOCO_LIBRARY"]), ctypes.c_void_p(), trainer.Error()

    def call(name, *arguments):
        result = getattr(library, f"diloco_{name}")(*arguments, ctypes.byref(error))
        if result < 0:
            sys.exit(error.text.decode())
        return result == 0

    options = trainer.Options(ctypes.sizeof(trainer.Options), ENV["DILOCO_JOB"].encode(),
                              ENV["DILOCO_ENDPOINTS"].encode(),
                              pathlib.Path(ENV["DILOCO_TOKEN_FILE"]).read_bytes().strip(),
                              learner=int(ENV["DILOCO_LEARNER"]), log=ctypes.cast(trainer.say, ctypes.c_void_p))
    call("open", ctypes.byref(options), ctypes.byref(handle))
    tensors = {}
    for name, role in (("weight", WEIGHT), ("mean", BUFFER)):
        for layer, pattern in enumerate(patterns):
            shape, first = ([SIDE, SIDE], [0.25] * SIDE**2) if role == WEIGHT else ([len(pattern)], pattern)
            values = tensors[f"{layer}.{name}"] = (ctypes.c_float * len(first))(*first)
            call("register", handle, f"{layer}.{name}".encode(), values, len(shape),
                 (ctypes.c_uint64 * len(shape))(*shape), role, 0)
    call("join", handle, None)
    yield tensors
    while call("step", handle, ctypes.c_uint64(1000), ctypes.c_float(1), None):
        yield tensors
    library.diloco_close(handle)


def with_pytorch(patterns):
    import diloco
    import torch

    model = torch.nn.Sequential(*(torch.nn.Linear(SIDE, SIDE, bias=False) for _ in range(LAYERS)))
    for layer, pattern in zip(model, patterns):
        torch.nn.init.constant_(layer.weight, 0.25)
        layer.register_buffer("mean", torch.tensor(pattern))
    tensors = {name: tensor.view(-1).numpy() for name, tensor in model.state_dict().items()}
    with diloco.Learner(model) as learner:
        yield tensors
        while learner.step(tokens=1000, loss=1.0):
            yield tensors


def main(kind, step_seconds="0.1", first_length=LENGTH):
    error = 0
    patterns = [[1 - i % 97 / 97 for i in range(length)] for length in (int(first_length), *[LENGTH] * (LAYERS - 1))]
    for tensors in {"c": with_c, "pytorch": with_pytorch}[kind](patterns):
        for layer, pattern in enumerate(patterns):
            weight, mean, scale = tensors[f"{layer}.weight"], tensors[f"{layer}.mean"], random.uniform(1, 2)
            first = mean[0]
            error = max(error, abs(first - 1.5) - 0.5, *(abs(own - first * one) for own, one in zip(mean, pattern)))
            mean[:] = [scale * one for one in pattern]
            for i in range(LENGTH):
                weight[i] += 1e-3 * (i % 7 - 2)
        time.sleep(float(step_seconds))
    hashes = {name: hashlib.sha256(bytes(values)).hexdigest() for name, values in tensors.items()}
    result = pathlib.Path(ENV["DILOCO_RUN"], f"buffers-{ENV['DILOCO_LEARNER']}.json")
    result.write_text(json.dumps({"error": float(error), "hashes": hashes}))


if __name__ == "__main__":
    main(*sys.argv[1:])
