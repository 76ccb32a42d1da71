#!/usr/bin/env python3
"""Record a small run as a fixture, and unpack such fixtures for tests.

    tests/compat/stored_run.py PROGRAMS COMMIT             writes fixtures/state-SCHEMA-COMMIT.tar.xz of a stopped run
    tests/compat/stored_run.py PROGRAMS COMMIT --killed    writes fixtures/killed-SCHEMA-COMMIT.tar.xz of a killed one

A fixture holds the run, its manifest, and what the programs that wrote it answered about it. One of its two learners
is slow, because merge rules differ in how they weigh such a learner.
"""
import argparse
import contextlib
import json
import os
import re
import signal
import sqlite3
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration" / "lib"))
from ensemble import TEXT, check, corpus, wait
from patience import stretched

FIXTURES = Path(__file__).resolve().parent / "fixtures"
HEADER = (FIXTURES.parents[2] / "common" / "tape_schema.h").read_text()
OLDEST, CURRENT = (int(re.search(rf"#define DL_TAPE_SCHEMA{name} (\d+)", HEADER)[1]) for name in ("_OLDEST", ""))
SHARDS = 2
CORPUS_KILOBYTES = 40
UNEQUAL_ROUNDS = "SELECT 1 FROM participants GROUP BY fragment, version HAVING 2 * min(tokens) <= max(tokens)"
# Most fields are omitted on purpose, so that resuming with this manifest exposes a changed default.
MANIFEST = {
    "apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "stored"},
    "spec": {
        "training": {"tokenBudget": 10**8, "batchSequences": 2, "threads": 1, "evaluationSeconds": 0.3,
                     "model": {"width": 8, "layers": 1, "heads": 2, "sequenceLength": 16},
                     "innerOptimizer": {"warmupSteps": 1}, "data": {"paths": [TEXT], "validationSequences": 4}},
        "sync": {"fragments": 2, "warmup": {"steps": 4}},
        "syncer": {"shards": SHARDS, "keepPushes": True},
        "learners": {"replicas": 2},
    },
}


def call(*command: object, code: int = 0, cwd: Path | None = None) -> str:
    """Run a command, check its exit code, and return its output (with stderr if a failure is expected)."""
    words = [str(word) for word in command]
    done = subprocess.run(words, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace",
                          timeout=stretched(60), check=False)
    check(done.returncode == code, f"{words} exited with {done.returncode}: {done.stdout[-1500:]}{done.stderr[-1500:]}")
    return done.stdout + (done.stderr if code else "")


def differences(old: object, new: object, path: str = "") -> list[str]:
    """List what `new` lacks or changes of `old`; additions are fine."""
    if isinstance(old, list) and isinstance(new, list):
        old, new = dict(enumerate(old)), dict(enumerate(new))
    if isinstance(old, dict) and isinstance(new, dict):
        return [line for key in old for line in differences(old[key], new.get(key, "gone"), f"{path}.{key}")]
    return [] if old == new else [f"{path}: {old} -> {new}"[:200]]


def check_kept(old: object, new: object) -> None:
    check(old and not differences(old, new), differences(old, new))


def tensors(folder: Path) -> dict[str, bytes]:
    """The bytes of each tensor of an export."""
    raw = (folder / "model.safetensors").read_bytes()
    start = 8 + int.from_bytes(raw[:8], "little")
    header = json.loads(raw[8:start])
    return {name: raw[start:][slice(*entry["data_offsets"])] for name, entry in header.items() if "dtype" in entry}


def state(run: Path, shard: int = 0) -> Path:
    return run / "state" / f"shard-{shard}"


def query(folder: Path, sql: str) -> list[tuple]:
    """Run one statement on the tape of a state folder. The write-ahead log of a killed run stays for the product."""
    with contextlib.ExitStack() as stack:
        def connect(mode: str) -> sqlite3.Connection:
            uri = f"file:{folder}/tape.db?mode={mode}"
            return stack.enter_context(contextlib.closing(sqlite3.connect(uri, uri=True)))

        if (folder / "tape.db-wal").exists():  # The last connection to close folds the log in, unless it is read-only.
            connect("ro").execute("PRAGMA schema_version")
        with connect("rw") as db:
            return db.execute(sql).fetchall()


def commits(folder: Path) -> set[tuple]:
    return set(query(folder, "SELECT fragment, version, hash FROM commits"))


def schema(folder: Path) -> int:
    return int(query(folder, "SELECT value FROM meta WHERE key = 'schema'")[0][0])


def unpack(fixture: Path, folder: Path) -> Path:
    """Unpack a fixture into `folder`, point its job at the data there, and return the run."""
    call("tar", "-xf", fixture, "-C", folder)
    corpus(folder / TEXT, CORPUS_KILOBYTES)
    job = folder / "run" / "job.json"
    recorded = json.loads(job.read_text())["spec"]["training"]["data"]["paths"][0]
    job.write_text(job.read_text().replace(recorded, str(folder / TEXT)))
    for shard in range(SHARDS):
        query(state(job.parent, shard), f"UPDATE specs SET spec = replace(spec, '{recorded}', '{folder / TEXT}')")
    return job.parent


def descendants(pid: int) -> list[int]:
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    children = [int(word) for path in lists for word in path.read_text().split()]
    return [one for child in children for one in (child, *descendants(child))]


def train(diloco: Path, folder: Path, is_killed: bool) -> None:
    """Train, take the checkpoint `kept`, train a little more, and stop or kill every process."""
    run = folder / "run"
    command = [diloco, "run", "--no-tty", "--dir", run, folder / "manifest.json",
               "--learner-arg", "--step-seconds", "--learner-arg", "0.03"]

    def train_until(condition: Callable[[], bool], what: str) -> None:
        def pause_a_learner() -> bool:
            slow = max(pid for pid in descendants(process.pid)
                       if b"\0learn\0" in Path(f"/proc/{pid}/cmdline").read_bytes())
            os.kill(slow, signal.SIGSTOP)
            time.sleep(0.12)
            os.kill(slow, signal.SIGCONT)
            return condition()

        wait(pause_a_learner, 120, what, every=0.02)

    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            wait(lambda: len(commits(state(run))) >= 4, 60, "rounds", also=(sqlite3.Error,))
            train_until(lambda: len(query(state(run), UNEQUAL_ROUNDS)) >= 2, "rounds with a slow learner")
            call(diloco, "checkpoint", run, "--name", "kept")
            count = len(commits(state(run)))
            train_until(lambda: len(commits(state(run))) >= count + 2, "rounds after the checkpoint")
            wait(lambda: (run / "final" / "evaluations.jsonl").read_text().count("\n") >= 3, 120, "three evaluations")
            if is_killed:
                everyone = [process.pid, *descendants(process.pid)]
                for number in (signal.SIGSTOP, signal.SIGKILL):  # No process sees another one end.
                    for pid in everyone:
                        os.kill(pid, number)
            else:
                call(diloco, "stop", run)
            process.wait(stretched(60))
        finally:
            process.kill()


def record(programs: Path, commit: str, is_killed: bool) -> Path:
    """Write the fixture of `programs`, and return its path."""
    diloco = programs.resolve() / "diloco"
    with tempfile.TemporaryDirectory(prefix="diloco-fixture-") as name:
        folder = Path(name)
        corpus(folder / TEXT, CORPUS_KILOBYTES)
        (folder / "manifest.json").write_text(json.dumps(MANIFEST))
        train(diloco, folder, is_killed)
        call("cp", "-a", folder / "run", copy := folder / "copy")  # Reading may repair a killed run.
        (folder / "expected").mkdir()
        call(diloco, "export", copy, "--out", folder / "expected" / "newest")
        call(diloco, "export", copy, "--out", folder / "expected" / "kept", "--checkpoint", "kept")
        if not is_killed:
            (folder / "expected" / "status.json").write_text(call(diloco, "status", folder / "run", "--json"))
        fixture = FIXTURES / f"{'killed' if is_killed else 'state'}-{schema(state(copy))}-{commit}.tar.xz"
        with tarfile.open(fixture, "w:xz") as archive:
            for part in ("manifest.json", "run", "expected"):
                archive.add(folder / part, part, filter=lambda entry: None if "/logs/" in entry.name else entry)
    return fixture


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=Path)
    parser.add_argument("commit")
    parser.add_argument("--killed", action="store_true")
    arguments = parser.parse_args()
    print(record(arguments.programs, arguments.commit, arguments.killed))
