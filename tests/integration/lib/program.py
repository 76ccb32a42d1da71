#!/usr/bin/env python3
"""A trainer of somebody's own as `diloco run job.json -- python3 program.py` starts it: it finds its job by the
environment alone, and then does what trainer.py does.

Words after it change that: `wait=SECONDS` is the length of a step, `fail` and `usage` end it at once with a traceback
or exit code 2, `idle` ends it with 0 without joining, `evaluate` makes it an evaluator, `after=SECONDS` saves something
so long after the job (with `polls`, it wakes up every second meanwhile), `wide` gives one tensor another shape in
learner 1, `needs=N` fails with fewer ranks,
`large` trains a few weights of a model of 1 MiB, `oppose=ID` makes that learner move them the other way.
With several processes a learner the first one trains, and the others end with it."""
import ctypes
import os
import pathlib
import socket
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent))
import trainer  # noqa: E402

TENSORS = {"embed.weight": [64, 16], "block.0.weight": [16, 64], "block.1.weight": [16, 64], "head.bias": [64]}
LARGE = {"tensors": {f"block.{i}.weight": [256, 256] for i in range(4)}, "value": 0.25, "moved": 300}
# 8 MB, so that a join outlasts TCP's slow start.
HUGE = {**LARGE, "tensors": {f"block.{i}.weight": [1024, 512] for i in range(4)}}
EVALUATOR = 1  # enum diloco_role
ENV = os.environ


def token():
    return pathlib.Path(ENV["DILOCO_TOKEN_FILE"]).read_text(encoding="ascii").strip()


def train(words):
    tensors = {**TENSORS, "head.bias": [65]} if "wide" in words and ENV["DILOCO_LEARNER"] == "1" else TENSORS
    trainer.main({
        "library": ENV["DILOCO_LIBRARY"], "endpoints": ENV["DILOCO_ENDPOINTS"], "token": token(), "job": ENV["DILOCO_JOB"],
        "learner": int(ENV["DILOCO_LEARNER"]), "tensors": tensors, "step_seconds": float(words.get("wait", 0.01)),
        "opposes": words.get("oppose") == ENV["DILOCO_LEARNER"],
        "out": f"{ENV['DILOCO_RUN']}/{ENV['DILOCO_UID']}.json",
        **(LARGE if "large" in words else HUGE if "huge" in words else {})})


def evaluate():
    """Reports the sum of one tensor as the loss."""
    library, handle, error = ctypes.CDLL(ENV["DILOCO_LIBRARY"]), ctypes.c_void_p(), trainer.Error()
    options = trainer.Options(ctypes.sizeof(trainer.Options), ENV["DILOCO_JOB"].encode(), ENV["DILOCO_ENDPOINTS"].encode(),
                              token().encode(), learner=-1, uid=ENV["DILOCO_UID"].encode(), role=EVALUATOR)
    result = library.diloco_open(ctypes.byref(options), ctypes.byref(handle), ctypes.byref(error))
    values = {name: (ctypes.c_float * (shape[0] * (shape + [1])[1]))() for name, shape in TENSORS.items()}
    for name, shape in TENSORS.items():
        result = result or library.diloco_register(handle, name.encode(), values[name], len(shape),
                                                   (ctypes.c_uint64 * len(shape))(*shape), 0, 0, ctypes.byref(error))
    result = result or library.diloco_join(handle, None, ctypes.byref(error))
    while result == 0:
        result = library.diloco_poll(handle, ctypes.c_double(0.2), None, ctypes.byref(error))
        library.diloco_report(handle, ctypes.c_double(5 - sum(values["head.bias"])), 1, ctypes.byref(error))
    library.diloco_close(handle)
    print(f"evaluated until {result}: {error.text.decode()}")


def follow():
    """Ends with the first process, to which it holds a connection."""
    while True:
        try:
            with socket.create_connection((ENV["MASTER_ADDR"], int(ENV["MASTER_PORT"]))) as first:
                first.recv(1)
                return
        except ConnectionRefusedError:
            pass  # It is yet to listen.


def main():
    words = dict(word.partition("=")[::2] for word in sys.argv[1:])
    print(f"begins with {sys.argv[1:]} in {os.getcwd()}")
    if "usage" in words:
        print("program.py: error: unrecognized arguments", file=sys.stderr)
        sys.exit(2)
    if "fail" in words:
        raise RuntimeError("the reason")
    if int(ENV.get("WORLD_SIZE", "1")) < int(words.get("needs", "1")):
        raise MemoryError("the shard does not fit")
    if "idle" in words:
        return
    if "evaluate" in words:
        evaluate()
    elif ENV.get("RANK", "0") != "0":
        follow()
    else:
        with socket.socket() as listener:
            if "RANK" in ENV:
                print(*(f"{name}={ENV[name]}" for name in ("RANK", "LOCAL_RANK", "WORLD_SIZE", "LOCAL_WORLD_SIZE", "GROUP_RANK")))
                listener.bind((ENV["MASTER_ADDR"], int(ENV["MASTER_PORT"])))
                listener.listen(64)
            train(words)
            if "after" in words:
                for _ in range(naps := int(words["after"]) if "polls" in words else 1):
                    time.sleep(float(words["after"]) / naps)
                pathlib.Path(ENV["DILOCO_RUN"], f"saved-{ENV['DILOCO_LEARNER']}").touch()


if __name__ == "__main__":
    main()
