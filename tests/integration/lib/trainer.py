#!/usr/bin/env python3
"""A trainer of somebody's own: joins through libdiloco.so with ctypes, and adds a little to each of its
tensors at every step.

python3 trainer.py '{"library": .., "endpoints": .., "token": .., "job": .., "tensors": {"a": [4,
256]}, "out": "a.json"}'

At its end it writes to `out` what the library said and every tensor's bytes, as hexadecimal digits. Further
keys: uid, learner, join_timeout, step_seconds, `value`, which all tensors hold at first, `moved`, how many elements of
each it changes, and `stay`, a file for which it waits before it closes its connection.
Lines of the library's log go to stdout."""
import ctypes
import json
import os
import sys
import time


class Options(ctypes.Structure):  # struct diloco_options
    _fields_ = [("struct_size", ctypes.c_uint32), ("job", ctypes.c_char_p), ("endpoints", ctypes.c_char_p),
                ("token", ctypes.c_char_p), ("ca_file", ctypes.c_char_p), ("cert_file", ctypes.c_char_p),
                ("key_file", ctypes.c_char_p), ("learner", ctypes.c_int32), ("uid", ctypes.c_char_p), ("role", ctypes.c_int),
                ("join_timeout_seconds", ctypes.c_double), ("trainer", ctypes.c_char_p), ("log", ctypes.c_void_p),
                ("log_context", ctypes.c_void_p), ("serve_listen", ctypes.c_char_p), ("serve_address", ctypes.c_char_p)]


class Error(ctypes.Structure):  # struct diloco_error
    _fields_ = [("code", ctypes.c_int), ("text", ctypes.c_char * 512)]


@ctypes.CFUNCTYPE(None, ctypes.c_void_p, ctypes.c_int, ctypes.c_char_p)
def say(_, level, line):
    print(level, line.decode(errors="replace"), flush=True)


def text(value):
    return None if value is None else value.encode()


def main(wants):
    library, handle, error = ctypes.CDLL(wants["library"]), ctypes.c_void_p(), Error()
    options = Options(ctypes.sizeof(Options), text(wants["job"]), text(wants["endpoints"]), text(wants["token"]),
                      learner=wants.get("learner", -1), uid=text(wants.get("uid")),
                      join_timeout_seconds=wants.get("join_timeout", 60), log=ctypes.cast(say, ctypes.c_void_p))
    result = library.diloco_open(ctypes.byref(options), ctypes.byref(handle), ctypes.byref(error))
    tensors = {}
    for name, shape in wants["tensors"].items():
        count = 1
        for extent in shape:
            count *= extent
        tensors[name] = (ctypes.c_float * count)(*[wants.get("value", 0.0)] * count)
        result = result or library.diloco_register(handle, text(name), tensors[name], len(shape),
                                                   (ctypes.c_uint64 * len(shape))(*shape), 0, 0, ctypes.byref(error))
    result = result or library.diloco_join(handle, None, ctypes.byref(error))
    steps = 0
    while result == 0:
        time.sleep(wants.get("step_seconds", 0.002))
        steps += 1
        rate = -1e-3 if wants.get("opposes") else 1e-3
        for values in tensors.values():
            for i in range(wants.get("moved", len(values))):
                values[i] += rate * (i % 7 - 2)
        result = library.diloco_step(handle, ctypes.c_uint64(1000), ctypes.c_float(1.0), None, ctypes.byref(error))
    with open(wants["out"], "w", encoding="ascii") as out:
        json.dump({"result": result, "text": error.text.decode(), "steps": steps,
                   "tensors": {name: bytes(values).hex() for name, values in tensors.items()}}, out)
    while "stay" in wants and not os.path.exists(wants["stay"]):
        time.sleep(0.02)
    library.diloco_close(handle)


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
