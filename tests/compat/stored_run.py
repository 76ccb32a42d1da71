#!/usr/bin/env python3
"""Record a small stopped run as the fixture of a state schema, and unpack such fixtures for tests.

    tests/compat/stored_run.py PROGRAMS    writes fixtures/state-N.tar.xz with the programs in that folder

A fixture holds the run, its manifest, and what the programs that wrote it answered about it.
"""
import contextlib
import json
import re
import sqlite3
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration" / "lib"))
from ensemble import TEXT, check, corpus, wait
from patience import stretched

FIXTURES = Path(__file__).resolve().parent / "fixtures"
HEADER = (FIXTURES.parents[2] / "common" / "tape_schema.h").read_text()
OLDEST, CURRENT = (int(re.search(rf"#define DL_TAPE_SCHEMA{name} (\d+)", HEADER)[1]) for name in ("_OLDEST", ""))
SHARDS = 2
CORPUS_KILOBYTES = 40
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


def state(run: Path, shard: int = 0) -> Path:
    return run / "state" / f"shard-{shard}"


def query(folder: Path, sql: str) -> list[tuple]:
    """Run one statement on the tape of a state folder."""
    with contextlib.closing(sqlite3.connect(f"file:{folder}/tape.db?mode=rw", uri=True)) as db, db:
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


def train(diloco: Path, folder: Path) -> None:
    """Train, take the checkpoint `kept`, train a little more, and stop."""
    run = folder / "run"
    command = [diloco, "run", "--no-tty", "--dir", run, folder / "manifest.json",
               "--learner-arg", "--step-seconds", "--learner-arg", "0.03"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            wait(lambda: len(commits(state(run))) >= 6, 60, "rounds", also=(sqlite3.Error,))
            call(diloco, "checkpoint", run, "--name", "kept")
            count = len(commits(state(run)))
            wait(lambda: len(commits(state(run))) >= count + 2, 60, "rounds after the checkpoint")
            wait(lambda: (run / "final" / "evaluations.jsonl").read_text().count("\n") >= 3, 120, "three evaluations")
            call(diloco, "stop", run)
            process.wait(stretched(60))
        finally:
            process.kill()


def record(programs: Path, destination: Path) -> Path:
    """Write the fixture of `programs` into the folder `destination`, and return its path."""
    diloco = programs.resolve() / "diloco"
    with tempfile.TemporaryDirectory(prefix="diloco-fixture-") as name:
        folder = Path(name)
        run = folder / "run"
        corpus(folder / TEXT, CORPUS_KILOBYTES)
        (folder / "manifest.json").write_text(json.dumps(MANIFEST))
        train(diloco, folder)
        (folder / "expected").mkdir()
        call(diloco, "export", run, "--out", folder / "expected" / "newest")
        call(diloco, "export", run, "--out", folder / "expected" / "kept", "--checkpoint", "kept")
        (folder / "expected" / "status.json").write_text(call(diloco, "status", run, "--json"))
        fixture = destination / f"state-{schema(state(run))}.tar.xz"
        with tarfile.open(fixture, "w:xz") as archive:
            for part in ("manifest.json", "run", "expected"):
                archive.add(folder / part, part, filter=lambda entry: None if "/logs/" in entry.name else entry)
    return fixture


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    print(record(Path(sys.argv[1]), FIXTURES))
