"""Runs the cases of one integration test file, each with its own timeout, and prints their results."""
import contextlib
import gc
import os
import pathlib
import signal
import sys
import time
import traceback

import durations
import tiers
from patience import Patience


class Skipped(Exception):
    pass


class TimedOut(BaseException):
    """A case has exceeded its timeout. This is no Exception, so that a loop that retries errors does not swallow it."""


@contextlib.contextmanager
def timeout(seconds):
    """Raises TimedOut inside the block after `seconds`, stretched by the machine's load. The block's cleanup runs."""
    patience = Patience(seconds, ample=1)

    def expire(*_):
        if patience.is_over():
            raise TimedOut(f"no end within {patience.so_far()} s")
        signal.setitimer(signal.ITIMER_REAL, seconds / 4)

    previous = signal.signal(signal.SIGALRM, expire)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)


def run(test, build, file):
    """Runs one case once, and returns "passed", "failed" or "skipped"."""
    name, start, cpu = test.__name__, time.monotonic(), sum(os.times()[:4])
    try:
        with timeout(durations.limit("integration", durations.case_name(file, name))):
            test(build)
    except Skipped as reason:
        print(f"SKIP {name}: {reason}", flush=True)
        return "skipped"
    except (Exception, TimedOut) as error:  # The other cases run whatever went wrong.
        frames = reversed(traceback.extract_tb(error.__traceback__))
        line = next((frame.lineno for frame in frames if os.path.basename(frame.filename) == file.name), 0)
        print(f"FAIL {name}, line {line}: {type(error).__name__}: {error}", flush=True)
        return "failed"
    print(f"ok   {name} ({time.monotonic() - start:.1f} s, CPU {sum(os.times()[:4]) - cpu:.1f} s)", flush=True)
    return "passed"


def main(tests):
    """Runs the cases whose names contain a word of the command line or of CASE (default: all): PROGRAM --build DIR
    [WORD...]. TIER=basic or TIER=full runs only the cases of that tier."""
    words = sys.argv[1:] + os.environ.get("CASE", "").split()
    build = "build/release"
    # No command may ask the developer's cluster.
    os.environ["KUBECONFIG"] = os.path.join(os.path.dirname(__file__), "absent")
    if "--build" in words:
        at = words.index("--build")
        build = words[at + 1]
        del words[at:at + 2]
    file, names = pathlib.Path(sys.argv[0]).resolve(), [test.__name__ for test in tests]
    results = []
    gc.freeze()  # Otherwise each forked learner copies the imported libraries when it searches its heap.
    for name in sorted(set(tiers.defined(file)) - {*names, tiers.WHOLE}):
        results.append("failed")
        print(f"FAIL {name} is not passed to main, so no tier runs it", flush=True)
    if tier := os.environ.pop("TIER", ""):
        names = tiers.select(file, tier, names)
    names = [name for name in names if not words or any(word in name for word in words)]
    results += [run(test, build, file) for test in tests if test.__name__ in names]
    gc.unfreeze()
    if not results:
        print(f"no test is called {' or '.join(words)}; there are: {' '.join(test.__name__ for test in tests)}")
    counts = (f"{results.count(result)} {result}" for result in ("passed", "failed", "skipped"))
    print(f"{file.stem}: {', '.join(counts)}")
    sys.exit(0 if results and "failed" not in results else 1)
