"""Records the code, command and packages that have trained, for the export's folder `artifacts/revisions`."""
from __future__ import annotations

import hashlib
import importlib.metadata
import json
import os
import platform
import re
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from . import code, library

HIDDEN = "***"
RUN_FOLDER = "state/shard-0/artifacts"  # In a local run (common/artifacts.h).
SECRET_CHARACTERS_MIN = 8  # A shorter value, such as "1" or "true", would be found in harmless words.
_SECRET_NAME = re.compile(r"(token|key|secret|pass|password|passwd|pwd|auth|authorization|credentials?|dsn)$", re.I)
_IN_VALUE = re.compile(
    r"(?<=://)[^/@\s]+(?=@)|(?<=[?&;])[\w.-]+=[^&\s]+"  # A URL's user and query.
    r"|(?<=bearer )\S+|\b(?:hf_|gh[opsu]_|github_pat_|glpat-|sk-|xox[abp]-|wandb_v1_)(?=[\w-]*[A-Z0-9])[\w-]{20,}"
    r"|\bA[KS]IA[A-Z0-9]{16}\b", re.I)
_ASSIGNMENT = re.compile(r"""([\w.-]+)(["']?\s*[=:]\s*["']?)([^\s"',}]+)""")

_has_begun = False


def without_secrets(words: Sequence[str], environment: Mapping[str, str]) -> Iterator[str]:
    """Hide the values of options and variables that are named like secrets, and well-known forms of tokens."""
    secrets = [value for name, value in environment.items()
               if _SECRET_NAME.search(name) and name != "PWD" and name != "OLDPWD"
               and len(value) >= SECRET_CHARACTERS_MIN]
    previous = ""
    for word in words:
        follows_name = previous.startswith("-") and _SECRET_NAME.search(previous) and not word.startswith("--")
        previous, (name, equals, _) = word if "=" not in word else "", word.partition("=")
        if follows_name or (equals and _SECRET_NAME.search(name) and "://" not in name):
            yield HIDDEN if follows_name else f"{name}={HIDDEN}"
            continue
        shown = word
        for secret in secrets:
            shown = shown.replace(secret, HIDDEN)
        yield _ASSIGNMENT.sub(lambda found: found[1] + found[2] + HIDDEN if _SECRET_NAME.search(found[1]) else found[0],
                              _IN_VALUE.sub(HIDDEN, shown))


def _describe() -> dict[str, Any]:
    packages: dict[str, str] = {}
    for package in importlib.metadata.distributions():  # The first of a name is the one that Python imports.
        metadata = package.metadata
        packages.setdefault(metadata.get("Name", ""), metadata.get("Version", ""))
    packages.pop("", None)
    return {"code": code.combined(code.own_files()), "files": code.own_files(),
            "command": [Path(sys.executable).name, *without_secrets(sys.orig_argv[1:], os.environ)],
            "python": platform.python_version(), "machine": platform.machine(), "packages": packages}


def _write(tokens: int) -> None:
    record = _describe()
    name = hashlib.sha256(json.dumps(record, sort_keys=True).encode()).hexdigest()[:12]
    if pod := os.environ.get("DILOCO_AGENT_DIR"):
        path = Path(pod, "revision.json")  # warm_start.py adds the image, and stores it.
    elif (run := os.environ.get("DILOCO_RUN")) and Path(run, RUN_FOLDER).is_dir():
        path = Path(run, RUN_FOLDER, "revisions", f"{name}.json")
        if path.exists():
            return
    else:
        return
    draft = Path(pod or Path(run or "", RUN_FOLDER), f".revision-{os.getpid()}")
    try:
        path.parent.mkdir(exist_ok=True)
        draft.write_text(json.dumps({"id": name, "fromTokens": tokens, **record}, indent=1, sort_keys=True) + "\n")
        draft.replace(path)
    except OSError as error:
        library.log.info("the export will not name this learner's code: %s", error)


def note_step(info: library.Info) -> None:
    """Call on the leader after each step. Writes the record once the learner has sent work."""
    global _has_begun
    if not _has_begun and info.pushes_total > 0:
        _has_begun = True
        threading.Thread(target=_write, args=(info.tokens_all,), name="diloco-provenance").start()
