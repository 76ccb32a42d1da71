"""The C library libdiloco, for the rest of the package: its structs, its functions, and its errors as exceptions.

worker/link/diloco.h explains each function. Nothing else of the package uses ctypes on the library itself."""
from __future__ import annotations

import ctypes
import functools
import importlib.util
import logging
import math
import os
import pathlib
import re
import sys

CONTINUE, DONE, STOPPED, MISSED = 0, 1, 2, 3  # enum diloco_result
LEFT = 100  # STOPPED, when it is this learner alone that has left.
LEARNER, EVALUATOR = 0, 1  # enum diloco_role
WEIGHT, EMBEDDING, BUFFER, DISCRETE = range(4)  # enum diloco_tensor_role
COPIED, COPYING = 0, 1  # enum diloco_copy
PUSH, STAGE, APPLY, READ_BASE, RESTORE = range(5)  # enum diloco_task_kind
LOADING, SEEKING, LACKING, HELD = range(1, 5)  # enum diloco_holding
NOTHING, FROM_PEER, FROM_STORE, FRESH, SKIPPED = range(5)  # enum diloco_origin
FOUND, AWAITED, NOWHERE, ELSEWHERE = range(4)  # enum diloco_search
SETTINGS_MAX, REFUSAL_MAX = 8192, 320  # DILOCO_SETTINGS_MAX, DILOCO_REFUSAL_MAX
OVERLAPS, DIFFERENCE, MERGED, REBASE, MIX, FAITHFUL = 1, 2, 4, 8, 16, 32  # enum diloco_task_flag
ORTHOGONALIZES, SEPARATES_BUFFERS = 1, 2  # enum diloco_shards_ability

log = logging.getLogger("diloco")
_warned: set[str] = set()
LEVELS = (logging.DEBUG, logging.INFO, logging.WARNING, logging.ERROR)  # By libdiloco's number for them.


class Error(RuntimeError):
    """The base class of the package's errors. Its message says what has failed, and what to do."""
    code = -1  # enum diloco_result


class Refused(Error):
    """The syncer does not take this learner: another job, other tensors, a wrong token. Or its script cannot give
    the right result in a job. Do not try again.

    reason  "tensors", "frozen" or "data" if those differ from the job's, else ""
    fields  with "data", the job's value of each property that differs, or "none" if it has none"""
    code = -3

    def __init__(self, text: str = "", words: str = "") -> None:
        super().__init__(text)
        self.words, self.fields = words, dict(word.partition("=")[::2] for word in words.split())
        self.fields.pop("code", None)
        self.reason = self.fields.pop("reason", "")


class JobFailed(Error):
    """The job has failed; the text says why."""
    code = -5


class JobAbsent(Error):
    """No syncer has ever answered, or none had a first state in time."""
    code = -6


class Interrupted(SystemExit):
    """Training has ended without a result, as after a stop or a preemption. This ends the script with exit code 0,
    before the lines after its loop can save or publish unfinished weights. The learner's work and state are saved."""


ERRORS = {-4: JobAbsent, **{kind.code: kind for kind in (Refused, JobFailed, JobAbsent)}}  # Others are Error itself.

Log = ctypes.CFUNCTYPE(None, ctypes.c_void_p, ctypes.c_int, ctypes.c_char_p)


class Options(ctypes.Structure):
    """struct diloco_options"""
    _fields_ = [("struct_size", ctypes.c_uint32), ("job", ctypes.c_char_p), ("endpoints", ctypes.c_char_p),
                ("token", ctypes.c_char_p), ("ca_file", ctypes.c_char_p), ("cert_file", ctypes.c_char_p),
                ("key_file", ctypes.c_char_p), ("learner", ctypes.c_int32), ("uid", ctypes.c_char_p),
                ("role", ctypes.c_int), ("join_timeout_seconds", ctypes.c_double), ("trainer", ctypes.c_char_p),
                ("log", Log), ("log_context", ctypes.c_void_p), ("serve_listen", ctypes.c_char_p),
                ("serve_address", ctypes.c_char_p), ("incarnation", ctypes.c_uint64), ("info_size", ctypes.c_uint32),
                ("reserved", ctypes.c_uint32), ("assumed_join_timeout_seconds", ctypes.c_double)]


class Info(ctypes.Structure):
    """struct diloco_info: what is known after a step or a join."""
    _fields_ = [("learner", ctypes.c_uint32), ("step", ctypes.c_uint64), ("ensemble_step", ctypes.c_uint64),
                ("tokens_all", ctypes.c_uint64), ("token_budget", ctypes.c_uint64), ("learners", ctypes.c_uint32),
                ("connected_shards", ctypes.c_uint32), ("shards", ctypes.c_uint32),
                ("updates_applied", ctypes.c_uint32), ("updates_total", ctypes.c_uint64),
                ("pushes_total", ctypes.c_uint64), ("last_round", ctypes.c_uint64), ("bytes_sent", ctypes.c_uint64),
                ("bytes_received", ctypes.c_uint64), ("waited_seconds", ctypes.c_double),
                ("recovered_from", ctypes.c_int32), ("recovered_step", ctypes.c_uint64),
                ("step_tokens", ctypes.c_uint64), ("refused", ctypes.c_uint32), ("settings_changes", ctypes.c_uint32),
                ("run", ctypes.c_uint64), ("step_scale", ctypes.c_double), ("is_main", ctypes.c_uint32),
                ("reserved", ctypes.c_uint32), ("job_steps", ctypes.c_uint64), ("learners_training", ctypes.c_uint32),
                ("reserved_too", ctypes.c_uint32), ("loss", ctypes.c_float), ("validation_loss", ctypes.c_float)]

    def __init__(self, *arguments, **fields):
        super().__init__(*arguments, **{"loss": math.nan, "validation_loss": math.nan, **fields})

    @property
    def sharing_learners(self) -> int:
        """The learners that share the budget: the wanted ones, or those that train if sites have added more."""
        wanted, training = self.learners, self.learners_training
        return int(training if training > wanted else wanted) or 1


class ErrorText(ctypes.Structure):
    """struct diloco_error"""
    _fields_ = [("code", ctypes.c_int), ("text", ctypes.c_char * 512)]


class StateRange(ctypes.Structure):
    """struct diloco_state_range"""
    _fields_ = [("state", ctypes.c_uint32), ("reserved", ctypes.c_uint32), ("offset", ctypes.c_uint64),
                ("size", ctypes.c_uint64), ("bytes", ctypes.c_void_p)]


StateCopy = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.POINTER(StateRange), ctypes.c_uint32)
StateFinish = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p)


class StateStream(ctypes.Structure):
    """struct diloco_state_stream"""
    _fields_ = [("struct_size", ctypes.c_uint32), ("reserved", ctypes.c_uint32), ("context", ctypes.c_void_p),
                ("groups", ctypes.POINTER(ctypes.c_uint32)), ("window_bytes", ctypes.c_uint64), ("read", StateCopy),
                ("finish", StateFinish), ("write", StateCopy), ("expendable_parts", ctypes.c_uint64)]


class Range(ctypes.Structure):
    """struct diloco_range"""
    _fields_ = [("lease", ctypes.c_uint64), ("first", ctypes.c_uint64), ("count", ctypes.c_uint64)]


class Piece(ctypes.Structure):
    """struct diloco_piece"""
    _fields_ = [("tensor", ctypes.c_uint32), ("reserved", ctypes.c_uint32), ("first", ctypes.c_uint64),
                ("count", ctypes.c_uint64), ("values", ctypes.c_void_p)]


Copy = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_uint32, ctypes.POINTER(Piece), ctypes.c_uint32)
Finish = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p)
State = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_uint32, ctypes.c_void_p)


class Memory(ctypes.Structure):
    """struct diloco_memory"""
    _fields_ = [("struct_size", ctypes.c_uint32), ("reserved", ctypes.c_uint32), ("context", ctypes.c_void_p),
                ("read", Copy), ("write", Copy), ("finish", Finish), ("allocate", ctypes.c_void_p),
                ("release", ctypes.c_void_p), ("read_state", State), ("write_state", State)]


class Task(ctypes.Structure):
    """struct diloco_task"""
    _fields_ = [("kind", ctypes.c_uint32), ("flags", ctypes.c_uint32), ("fragment", ctypes.c_uint32),
                ("codec", ctypes.c_uint32), ("alpha", ctypes.c_float), ("piece_count", ctypes.c_uint32),
                ("pieces", ctypes.POINTER(Piece)), ("bytes", ctypes.c_void_p), ("size", ctypes.c_uint64),
                ("side", ctypes.c_uint32)]


Begin = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.POINTER(Task))
Wait = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_uint32)


class Shards(ctypes.Structure):
    """struct diloco_shards"""
    _fields_ = [("struct_size", ctypes.c_uint32), ("reserved", ctypes.c_uint32), ("context", ctypes.c_void_p),
                ("begin", Begin), ("wait", Wait), ("abilities", ctypes.c_uint64)]


class Watchdog(ctypes.Structure):
    """struct diloco_watchdog"""
    _fields_ = [("struct_size", ctypes.c_uint32), ("stack_signal", ctypes.c_int32), ("min_seconds", ctypes.c_double)]


HANDLE, TEXT, U32, U64 = ctypes.c_void_p, ctypes.c_char_p, ctypes.c_uint32, ctypes.c_uint64
INFO, ERROR = ctypes.POINTER(Info), ctypes.POINTER(ErrorText)
# What each function takes. All return an int; the last argument of those that can fail is the error.
FUNCTIONS = {
    "diloco_open": [ctypes.POINTER(Options), ctypes.POINTER(HANDLE), ERROR],
    "diloco_use_memory": [HANDLE, ctypes.POINTER(Memory), ERROR],
    "diloco_use_shards": [HANDLE, ctypes.POINTER(Shards), ERROR],
    "diloco_encode": [ctypes.c_int, ctypes.c_void_p, U64, ctypes.c_void_p, ERROR],
    "diloco_decode": [ctypes.c_int, ctypes.c_void_p, U64, ctypes.c_void_p, ERROR],
    "diloco_register": [HANDLE, TEXT, ctypes.c_void_p, ctypes.c_int, ctypes.POINTER(U64), ctypes.c_int, U32, ERROR],
    "diloco_declare_experts": [HANDLE, TEXT, U32, ERROR],
    "diloco_orthogonalize": [ctypes.c_void_p, U64, U64, U64, U32, ERROR],
    "diloco_orthogonalize_faithfully": [ctypes.c_void_p, ctypes.c_void_p, U64, U64, U64, U32, ERROR],
    "diloco_describe_model": [HANDLE, TEXT, U64, ERROR],
    "diloco_lease_data": [HANDLE, U32, ERROR],
    "diloco_pace_data": [HANDLE, U64, ERROR],
    "diloco_describe_data": [HANDLE, TEXT, ERROR],
    "diloco_register_state": [HANDLE, TEXT, ctypes.c_void_p, U64, ERROR],
    "diloco_stream_state": [HANDLE, ctypes.POINTER(StateStream), ERROR],
    "diloco_join": [HANDLE, INFO, ERROR],
    "diloco_confirm_state": [HANDLE, ctypes.c_int, ctypes.c_int, ctypes.c_int, ERROR],
    "diloco_seek_state": [HANDLE, INFO, ERROR],
    "diloco_data": [HANDLE, U64, ctypes.POINTER(Range), ERROR],
    "diloco_data_before": [HANDLE, TEXT, U32, ERROR],
    "diloco_keep_bookmark": [HANDLE, U64, U64, TEXT, ERROR],
    "diloco_find_bookmark": [HANDLE, U64, U64, TEXT, U32, ERROR],
    "diloco_setting": [HANDLE, TEXT, TEXT, U32, ERROR],
    "diloco_note": [HANDLE, TEXT, U64, U64, U64, TEXT, ERROR],
    "diloco_warn": [HANDLE, TEXT, ERROR],
    "diloco_refusal": [HANDLE, TEXT, U32, ERROR],
    "diloco_is_ending": [HANDLE],
    "diloco_trained": [HANDLE, U64, ERROR],
    "diloco_shuffled": [U64, U64, U64, U64, ctypes.POINTER(U64), ERROR],
    "diloco_step": [HANDLE, U64, ctypes.c_float, INFO, ERROR],
    "diloco_look": [HANDLE, INFO, ERROR],
    "diloco_rest": [HANDLE, ERROR],
    "diloco_will_wait": [HANDLE, ERROR],
    "diloco_configure_watchdog": [HANDLE, ctypes.POINTER(Watchdog), ERROR],
    "diloco_pause": [HANDLE, ctypes.c_double, ERROR],
    "diloco_waits_for_device": [HANDLE, ctypes.c_int],
    "diloco_poll": [HANDLE, ctypes.c_double, INFO, ERROR],
    "diloco_report": [HANDLE, ctypes.c_double, U32, ERROR],
    "diloco_restore": [HANDLE, ERROR],
    "diloco_leave": [HANDLE, ctypes.c_int, ctypes.c_double, TEXT, ERROR],
    "diloco_available_memory": [ctypes.POINTER(U64), ERROR],
    "diloco_close": [HANDLE],
}


def announce(text: str, *values: object) -> None:
    """Log a decision that every learner's log should have, also if the script has not configured logging."""
    if log.isEnabledFor(logging.INFO) or log.level:
        log.info(text, *values)
    else:
        print("diloco: " + (text % values if values else text), file=sys.stderr, flush=True)


def warn_once(text: str, *values: object) -> None:
    """Log a warning, unless this process has done so with any values."""
    if text not in _warned:
        _warned.add(text)
        log.warning(text, *values, stacklevel=2)


def in_job():
    """Whether this process was started for a job."""
    return bool(os.environ.get("DILOCO_JOB"))


def _installed() -> str:
    """Return the library that `pip install -e` has put beside the programs, or the name of the system's."""
    programs = importlib.util.find_spec("_diloco_programs")
    path = pathlib.Path(programs.origin).parent / "lib" / "libdiloco.so" if programs and programs.origin else None
    return str(path) if path and path.exists() else "libdiloco.so.0"


def _version_of(library: ctypes.CDLL) -> str:
    """No function returns the version, but every release names it when it refuses options of an unknown size."""
    error = ErrorText()
    if hasattr(library, "diloco_open"):
        library.diloco_open(ctypes.byref(Options()), ctypes.byref(HANDLE()), ctypes.byref(error))
    found = re.search(rb"libdiloco (\d\S*)", error.text)
    return found[1].decode(errors="replace") if found else "of an unknown version"


@functools.cache
def load():
    """The library: inside the package (a wheel brings it), else DILOCO_LIBRARY's, else an installed one."""
    inside = pathlib.Path(__file__).parents[1] / "libdiloco.so"
    where = str(inside) if inside.exists() else os.environ.get("DILOCO_LIBRARY") or _installed()
    try:
        library = ctypes.CDLL(where)
    except OSError as error:
        raise Error(f"libdiloco cannot be loaded: {error}. Install the package's wheel, or let DILOCO_LIBRARY name "
                    "libdiloco.so") from error
    if missing := [name for name in FUNCTIONS if not hasattr(library, name)]:
        own = sys.modules[__name__.partition(".")[0]].__version__
        raise Error(f"libdiloco {_version_of(library)} is older than the Python package diloco {own}: {where} lacks "
                    f"{missing[0]}. Install the package's wheel, which brings its own library, or let DILOCO_LIBRARY "
                    f"name that of version {own}. `diloco run` sets that variable, so upgrade that program too")
    for name, arguments in FUNCTIONS.items():
        function = getattr(library, name)
        function.argtypes, function.restype = arguments, ctypes.c_int
    library.diloco_close.restype = None
    return library


def call(name, *arguments):
    """Calls a function that needs no handle."""
    error = ErrorText()
    if getattr(load(), "diloco_" + name)(*arguments, error) < 0:
        raise Error(error.text.decode(errors="replace"))


def shuffled(seed, items, first, count):
    """Which of `items` things lie at the positions first .. first + count - 1 of a job's data, as a list."""
    numbers = (U64 * count)()
    call("shuffled", seed, items, first, count, numbers)
    return numbers[:]


def job_options(role, trainer):
    """Options from the environment that `diloco run` and the operator set for each process of a job. `trainer` says
    what computes, for the job's records."""
    def text(variable):
        return os.environ.get(variable, "").encode() or None

    token = os.environ.get("DILOCO_TOKEN_FILE")
    if not text("DILOCO_ENDPOINTS"):
        raise Error("DILOCO_JOB is set but DILOCO_ENDPOINTS is not: it names the job's syncers, as ws://host:port")
    if token:
        try:
            token = pathlib.Path(token).read_text(encoding="ascii").strip().encode()
        except (OSError, ValueError) as error:
            raise Error(f"the job's token cannot be read, which DILOCO_TOKEN_FILE names: {error}") from error
    return Options(
        struct_size=ctypes.sizeof(Options), info_size=ctypes.sizeof(Info), role=role, trainer=trainer.encode(),
        job=text("DILOCO_JOB"), endpoints=text("DILOCO_ENDPOINTS"), token=token or None, ca_file=text("DILOCO_CA_FILE"),
        cert_file=text("DILOCO_CERT_FILE"), key_file=text("DILOCO_KEY_FILE"), uid=text("DILOCO_UID"),
        learner=int(os.environ.get("DILOCO_LEARNER") or -1), serve_listen=text("DILOCO_SERVE_LISTEN"),
        serve_address=text("DILOCO_SERVE_ADDRESS"))


@Log
def _log_line(_context, level, line):
    log.log(LEVELS[min(max(level, 0), 3)], "%s", line.decode(errors="replace"))


class Link:
    """One handle of libdiloco. `call("join", ...)` is diloco_join on it, and raises what goes wrong.

    Not for several threads at a time."""

    def __init__(self, options):
        self.library, self.handle, self.error = load(), HANDLE(), ErrorText()
        options.log = _log_line
        self._check(self.library.diloco_open(options, self.handle, self.error))

    def call(self, name, *arguments):
        """Returns what the function does, one of CONTINUE, DONE, STOPPED and MISSED."""
        return self._check(getattr(self.library, "diloco_" + name)(self.handle, *arguments, self.error))

    def _check(self, result):
        if result == Refused.code:
            words = ctypes.create_string_buffer(REFUSAL_MAX)
            self.library.diloco_refusal(self.handle, words, len(words), ErrorText())
            raise Refused(self.text(), words.value.decode(errors="replace"))
        if result < 0:
            raise ERRORS.get(result, Error)(self.text())
        return result

    def settings(self) -> bytes:
        """Return the job's settings as PATH=VALUE words."""
        words = ctypes.create_string_buffer(SETTINGS_MAX)
        self._check(self.library.diloco_setting(self.handle, None, words, len(words), ErrorText()))
        return words.value

    def warn(self, text: bytes) -> None:
        """Send a warning to the job's owner. Any thread may call this, also during another call."""
        self.library.diloco_warn(self.handle, text, ErrorText())

    def text(self):
        """What the last result was said to mean."""
        return self.error.text.decode(errors="replace")

    def close(self):
        """Says goodbye and frees everything; a second time does nothing."""
        if self.handle:
            self.library.diloco_close(self.handle)
            self.handle = HANDLE()
