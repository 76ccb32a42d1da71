"""A trainer that warns through the Python package, before and after its join, and needs no PyTorch.

It trains until its job ends. With the argument `crash` or `usage` it fails once it has trained for some seconds, and
any other argument is one more warning."""

import atexit
import ctypes
import logging
import sys
import time

from diloco._core import library, run_warnings

log = logging.getLogger("diloco")
log.warning("this comes before the join")
weights = (ctypes.c_float * 1024)()
link = library.Link(library.job_options(0, "warner"))
for part in range(4):
    link.call("register", f"part.{part}".encode(), ctypes.addressof(weights) + 1024 * part, 1, library.U64(256), 0, 0)
link.call("join", None)
run_warnings.outbox.connect(link.warn)
ending = sys.argv[1] if sys.argv[1:] in (["crash"], ["usage"]) else None
for text in [] if ending else sys.argv[1:]:
    log.warning("%s", text)
step = 0
while link.call("step", 100, 1.0, None) == library.CONTINUE:
    step += 1
    if step < 5:
        log.warning("step %d is slow", step)
    if ending == "usage" and step == 150:
        print("warner.py: error: no such option", file=sys.stderr)
        sys.exit(2)
    if ending == "crash" and step == 150:
        atexit.register(print, "a library cleans up", file=sys.stderr)
        raise KeyError("labels")
    weights[step % len(weights)] += 0.01
    time.sleep(0.05)
run_warnings.outbox.disconnect(link.warn)
link.close()
