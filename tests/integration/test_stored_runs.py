#!/usr/bin/env python3
"""Runs that earlier versions stored (tests/compat/fixtures) open whole, keep their settings, and survive both a kill
during their migration and a refused command."""
import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(TESTS / "integration" / "lib"), str(TESTS / "compat")]
from ensemble import check, main, merge, wait
from stored_run import (CURRENT, FIXTURES, OLDEST, SHARDS, call, check_kept, commits, query, schema, state, tensors,
                        unpack)


def unpacked(fixtures):
    """Yield a fresh copy of each fixture's run."""
    check(fixtures, "there is no fixture")
    for fixture in fixtures:
        print(fixture.name, flush=True)  # The log then shows which one has failed.
        with tempfile.TemporaryDirectory(prefix="diloco-stored-") as folder:
            yield unpack(fixture, Path(folder))


def stored_runs(newest=CURRENT):
    """Yield the stopped runs of each schema. A schema without a fixture is a failure."""
    for number in range(OLDEST, newest + 1):
        yield from unpacked(sorted(FIXTURES.glob(f"state-{number}[.-]*")))


def load(path):
    return json.loads(path.read_text())


@contextlib.contextmanager
def unchanged(folder, pattern="**/*"):
    def contents():
        return {(path, path.is_file() and path.read_bytes()) for path in folder.glob(pattern)}

    before = contents()
    yield
    check(before and contents() == before, f"changed: {sorted({str(path) for path, _ in before ^ contents()})}")


def table_queries(folder):
    """Return queries for all tables and views, except what a starting syncer writes: its epoch, the admissions that it
    reserves, freed leases, the evidence about checkpoints, and the versions with a converted momentum."""
    tables = query(folder, "SELECT t.name, group_concat(c.name) FROM sqlite_master t, pragma_table_info(t.name) c"
                           " WHERE t.name NOT IN ('meta', 'epochs', 'specs', 'coverage', 'returned')"
                           " AND (t.name, c.name) NOT IN (VALUES ('leases', 'state'), ('totals', 'next_admission'))"
                           " GROUP BY 1")
    only = {"counters": " WHERE name NOT LIKE 'evidence.%'", "commits": " WHERE NOT recovered"}
    return [f"SELECT {columns} FROM {name}{only.get(name, '')}" for name, columns in tables]


def converted(folder):
    """Return the hash and the file's content of each version that repeats its predecessor."""
    rows = query(folder, "SELECT fragment, version, hash, file FROM commits WHERE recovered ORDER BY 1, 2")
    return [(*row, (folder / file).read_bytes()[128:]) for *row, file in rows]  # The header has the epoch.


def changed_manifest(run, name="stored", **spec):
    path = run.parent / "changed.json"
    path.write_text(json.dumps(merge(load(run.parent / "manifest.json"), {"metadata": {"name": name}, "spec": spec})))
    return path


def syncer_command(build, run, manifest, folder, shard=0):
    return [f"{build}/bin/diloco-syncer", "--job", manifest, "--shard", str(shard), "--listen", "127.0.0.1:0",
            "--token-file", run / "token", "--state-dir", folder, "--port-file", run.parent / "port"]


@contextlib.contextmanager
def started(command, **options):
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def syncer(build, run, folder, **environment):
    """Start shard 0 with the original manifest. Yield its address, or None if it was killed before it listened."""
    port = run.parent / "port"
    port.unlink(missing_ok=True)
    command = syncer_command(build, run, run.parent / "manifest.json", folder)
    with started([*command, "--log-level", "warn"], env=os.environ | environment) as process:
        wait(lambda: process.poll() is not None or port.read_text(), 30, "the syncer", every=0.005)
        check(process.returncode in (None, -signal.SIGKILL), f"the syncer exited with {process.returncode}")
        yield port.read_text().strip() if process.returncode is None else None


def get_history(address, token):
    request = urllib.request.Request(f"http://{address}/history", headers={"Authorization": f"Bearer {token.strip()}"})
    with urllib.request.urlopen(request, timeout=60) as answer:
        return json.load(answer)


def stored_losses(run):
    if (run / "history.json").exists():
        return load(run / "history.json")["validation"]["loss"]
    lines = map(json.loads, (run / "final" / "evaluations.jsonl").read_text().splitlines())
    return list({line["round"]: line["loss"] for line in lines}.values())


def check_losses(losses, history):
    shown = history["validation"]["loss"]
    check(losses and all(any(abs(loss - other) < 1e-4 for other in shown) for loss in losses), f"{losses}, {shown}")


def check_checkpoints_and_exports(diloco, run):
    check("kept" in call(diloco, "checkpoint", run, "--list"), "the checkpoint is not listed")
    for name, more in (("newest", ()), ("kept", ("--checkpoint", "kept"))):
        expected, found = run.parent / "expected" / name, run.parent / name
        call(diloco, "export", run, "--out", found, *more)
        check_kept(tensors(expected), tensors(found))
        check_kept(load(expected / "config.json"), load(found / "config.json"))
    call(diloco, "replay", run, "--verify-only")  # A full replay needs the CPU that recorded the fixture.


def test_reading_gives_the_old_answers_and_changes_nothing(build):
    diloco = f"{build}/bin/diloco"
    for run in stored_runs():
        expected = run.parent / "expected"
        with unchanged(run):
            check_kept(load(expected / "status.json"), json.loads(call(diloco, "status", run, "--json")))
            check_checkpoints_and_exports(diloco, run)
            call(f"{diloco}-export", "--state-dir", state(run), "--shard", "0/2", "--roll-back", "kept", "--check")
            with started([diloco, "dashboard", run, "--no-open"], stdout=subprocess.PIPE) as page:
                history = get_history(*re.search(r"//(\S+?)/\S*token=(\S+)", page.stdout.readline()).groups())
        (rounds, tokens), = query(state(run), "SELECT rounds_merged, tokens FROM totals")
        check(history["intervals"]["rounds"][-1] == rounds == len(history["recentRounds"]["learners"]), history)
        check(history["intervals"]["tokens"][-1] == tokens, history)
        check_losses(stored_losses(run), history)
        check([learner["state"] for learner in history["learners"]] == ["left", "left"], history["learners"])
        names = [name or "" for name, in query(state(run), "SELECT name FROM checkpoints")]
        check(names[0] == "kept" and [one["name"] for one in history["checkpoints"]] == names, history["checkpoints"])


def rule_of(spec):
    return json.loads(spec)["metadata"].get("annotations", {}).get("diloco.dev/merge-rule")


def without_rule(spec):
    return re.sub(r',"annotations":{"diloco.dev/merge-rule":"\d"}', "", spec)


def resume(build, run, *more, was_killed=False):
    job, before = load(run / "job.json"), [commits(state(run, shard)) for shard in range(SHARDS)]
    (tokens, ended), = query(state(run), "SELECT tokens, (SELECT max(wall_ns) / 1e9 FROM commits) FROM totals")
    (first_loss,), = query(state(run), "SELECT loss FROM evaluations WHERE which = 'last'")
    losses = stored_losses(run)
    budget = job["spec"]["training"]["tokenBudget"] = tokens + 24000  # So that the loss falls by more than its noise.
    call(f"{build}/bin/diloco", "run", "--no-tty", "--resume", run,
         changed_manifest(run, training={"tokenBudget": budget}), *more,
         "--learner-arg", "--step-seconds", "--learner-arg", "0.005")
    check_kept(job, load(run / "job.json"))
    for shard in range(SHARDS):
        check(schema(state(run, shard)) == CURRENT and before[shard] < commits(state(run, shard)), "lost commits")
        (taped,), = query(state(run, shard), "SELECT spec FROM specs ORDER BY epoch DESC LIMIT 1")
        check(rule_of(taped) == ("7" if rule_of(json.dumps(job)) else "2"), f"it goes on under rule {rule_of(taped)}")
    check(not query(state(run), "SELECT * FROM coverage_faults"), "data was lost or counted twice")
    check(query(state(run), "SELECT * FROM trace") == query(state(run), "SELECT * FROM entries"), "the view trace")
    check(query(state(run), "SELECT min(traced = recorded) FROM incarnations") == [(1,)], "the column traced")
    (last_loss,), = query(state(run), "SELECT loss FROM evaluations WHERE which = 'last'")
    check(last_loss < first_loss, f"the validation loss went from {first_loss} to {last_loss}")
    history = load(run / "history.json")
    if not was_killed:  # Syncers save the history only now and then, so the killed runs have none.
        check(history["intervals"]["time"][0] < ended, "the earlier history is gone")
        check_losses(losses[:1] if more else losses, history)  # A rollback discards later ones.
    check(not [event for event in history["events"] if event["time"] > ended and "Warmup" in event["text"]],
          "the warm-up began again")
    call(f"{build}/bin/diloco", "replay", run, "--verify-only")


def test_resume_keeps_rounds_settings_and_history(build):
    for run in stored_runs():
        resume(build, run)


def test_a_killed_run_opens_and_resumes(build):
    for run in unpacked(sorted(FIXTURES.glob("killed-*"))):
        check((state(run) / "tape.db-wal").stat().st_size > 0, "the fixture has no write-ahead log to recover")
        check_checkpoints_and_exports(f"{build}/bin/diloco", run)
        resume(build, run, was_killed=True)


def test_resume_from_an_old_checkpoint(build):
    for run in stored_runs(CURRENT - 1):
        resume(build, run, "--checkpoint", "kept")
        check(query(state(run), "SELECT 1 FROM events WHERE kind = 'rolled_back'"), "no rollback was recorded")


def test_a_syncer_started_by_hand_keeps_settings_and_tokens(build):
    for run in stored_runs():
        old, specs = schema(state(run)), query(state(run), "SELECT spec FROM specs")
        with syncer(build, run, state(run)) as address:
            check(get_history(address, (run / "token").read_text())["intervals"]["rounds"], "no history")
            token = run / ("token" if old == 3 else "tokens/learner-0")
            before = commits(state(run))
            second = syncer_command(build, run, run.parent / "manifest.json", state(run, 1), shard=1)
            second[-1] = port = run.parent / "port-1"
            with started(second, stderr=subprocess.DEVNULL):
                endpoints = f"ws://{address},ws://{wait(port.read_text, 30, 'shard 1').strip()}"
                with started([f"{build}/bin/diloco-worker", "learn", "--job", run.parent / "manifest.json",
                              "--endpoints", endpoints, "--token-file", token, "--step-seconds", "0.01",
                              "--log-level", "error"]):
                    wait(lambda run=run, before=before: before < commits(state(run)), 30, "a merge with the old token")
        after = query(state(run), "SELECT spec FROM specs")
        check_kept(json.loads(without_rule(specs[-1][0])), json.loads(after[-1][0]))
        if old == 3:
            check(json.loads(after[-1][0])["spec"]["sync"]["warmup"]["waitShare"] == 1, "a later default was applied")
        else:  # A change of this text would restart running pods. Only the tape names the rule.
            check(without_rule(after[-1][0]) == without_rule(specs[-1][0]) and after[:len(specs)] == specs,
                  f"the job's JSON changed; does a new field lack DL_FIELD_ADDED? {after}")


def test_a_kill_at_any_write_of_a_migration(build):
    for run in stored_runs(CURRENT - 1):
        shim, folder, old = run.parent / "kill.so", run.parent / "copy", schema(state(run))
        call("cc", "-D_GNU_SOURCE", "-shared", "-fPIC", "-o", shim, TESTS / "compat" / "kill_at_write.c")
        rows = {sql: query(state(run), sql) for sql in table_queries(state(run))}
        preload = {"LD_PRELOAD": str(shim), "ASAN_OPTIONS": "verify_asan_link_order=0"}
        shutil.copytree(state(run), folder)
        with syncer(build, run, folder):
            expected = converted(folder)
        has_float_momentum = rule_of(query(state(run), "SELECT spec FROM specs")[-1][0]) in ("3", "4")
        check(bool(expected) == has_float_momentum, f"schema {old}: {len(expected)} versions were converted")
        if expected:  # As at any commit, the oldest version leaves the window. A kill must not cost another one.
            check(commits(state(run)) < commits(folder), f"schema {old}: lost commits")
            rows |= {sql: query(folder, sql) for sql in rows if " FROM commits " in sql}
        for write in itertools.count(1):
            shutil.rmtree(folder, ignore_errors=True)
            shutil.copytree(state(run), folder)
            with syncer(build, run, folder, KILL_AT_WRITE=str(write), **preload) as address:
                if address is not None:
                    break
            with syncer(build, run, folder) as address:
                check(address is not None, f"schema {old}, write {write}: no restart")
            check(schema(folder) == CURRENT and query(folder, "PRAGMA integrity_check") == [("ok",)], f"write {write}")
            check_kept(rows, {sql: query(folder, sql) for sql in rows})
            check(converted(folder) == expected, f"schema {old}, write {write}: another momentum")
        check(write > 20, f"only {write - 1} kills were injected")


def test_a_refusal_changes_nothing(build):
    for run in stored_runs():
        def refused(words, *command, code=2, run=run):
            with unchanged(run):
                said = call(*command, code=code)
            check(words in said, said)

        command, manifest = (f"{build}/bin/diloco", "run", "--no-tty", "--resume", run), run.parent / "manifest.json"
        refused("no checkpoint 'none'", *command, "--checkpoint", "none")
        refused("cannot change", *command, changed_manifest(run, sync={"overlap": 5}))
        refused("cannot change", *syncer_command(build, run, changed_manifest(run, sync={"fragments": 3}), state(run)))
        refused("belongs to job", *syncer_command(build, run, changed_manifest(run, name="other"), state(run)))
        refused("belongs to shard", *syncer_command(build, run, manifest, state(run), shard=1))
        # The fault is in the last shard, so that the first one must not be migrated either.
        last = state(run, SHARDS - 1)
        for path in last.glob("fragment-*"):
            path.write_bytes(b"damaged")
        refused("checkpoint kept", *command, "--checkpoint", "kept", code=1)
        for number in (OLDEST - 1, CURRENT + 1):
            query(last, f"UPDATE meta SET value = {number} WHERE key = 'schema'")
            refused(f"has schema {number}", *command)
            refused(f"has schema {number}", command[0], "export", run, "--out", run.parent / "out")
            refused(f"has schema {number}", *syncer_command(build, run, manifest, last, shard=SHARDS - 1))
        (last / "tape.db").write_bytes(b"not a database" * 100)
        refused("tape.db", *command, code=1)


def test_a_resume_whose_syncer_cannot_start_keeps_the_report(build):
    for run in stored_runs(OLDEST):
        query(state(run), "UPDATE layout SET hash = '0000000000000001'")
        with unchanged(run, "report.*"), unchanged(run, "status.json"), unchanged(run, "job.json"):
            said = call(f"{build}/bin/diloco", "run", "--no-tty", "--resume", run, code=2)
        check("was not resumed" in said, said)


if __name__ == "__main__":
    main([test for name, test in list(globals().items()) if name.startswith("test_")])
