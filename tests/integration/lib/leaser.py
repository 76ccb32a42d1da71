#!/usr/bin/env python3
"""A trainer on the C API that finds its job by the environment, and prints the position that each step trains on.

`data=WORDS` describes its data and `code=DIGEST` its code. `damage` moves a weight that other trainers leave at 0."""
import ctypes
import os
import pathlib
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent))
import trainer


class Range(ctypes.Structure):  # struct diloco_range
    _fields_ = [("lease", ctypes.c_uint64), ("first", ctypes.c_uint64), ("count", ctypes.c_uint64)]


def main():
    words, env = dict(word.partition("=")[::2] for word in sys.argv[1:]), os.environ
    library, handle, error = ctypes.CDLL(env["DILOCO_LIBRARY"]), ctypes.c_void_p(), ctypes.pointer(trainer.Error())
    options = trainer.Options(
        ctypes.sizeof(trainer.Options), env["DILOCO_JOB"].encode(), env["DILOCO_ENDPOINTS"].encode(),
        pathlib.Path(env["DILOCO_TOKEN_FILE"]).read_bytes().strip(), learner=int(env["DILOCO_LEARNER"]),
        trainer=f"own code={words.get('code', 0)}".encode(), log=ctypes.cast(trainer.say, ctypes.c_void_p))
    result = library.diloco_open(ctypes.byref(options), ctypes.byref(handle), error)
    tensors, taken = [(ctypes.c_float * 64)() for _ in range(4)], Range()
    shape = (ctypes.c_uint64 * 1)(64)
    for i, values in enumerate(tensors):
        result = result or library.diloco_register(handle, b"w%d" % i, values, 1, shape, 0, i, error)
    result = result or library.diloco_lease_data(handle, 1, error)
    result = result or library.diloco_describe_data(handle, words.get("data", "").encode(), error)
    result = result or library.diloco_join(handle, None, error)
    while result == 0:
        result = library.diloco_data(handle, ctypes.c_uint64(1), ctypes.byref(taken), error)
        print(f"position {taken.first if taken.lease else 'unleased'}", flush=True)
        for values in tensors:
            values[0] += 1e-3 * ("damage" in words)
            values[1] += 1e-3
        time.sleep(0.05)
        result = result or library.diloco_step(handle, ctypes.c_uint64(1000), ctypes.c_float(1.0), None, error)
    library.diloco_close(handle)
    sys.exit(error.contents.text.decode() if result < 0 else 0)


if __name__ == "__main__":
    main()
