#!/usr/bin/env python3
"""Checkpoints of a run over two shards: made and exported while it trains, kept over restarts, removed."""
import contextlib
import json
import pathlib
import re
import sqlite3
import struct
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import TEXT, check, main, manifest, stretched  # noqa: E402
from test_resume import resume, tape, uids_of  # noqa: E402
from test_run import PACED, Run, wait  # noqa: E402


def tensors(path):
    """{name: bytes} and the metadata of a safetensors file."""
    content = pathlib.Path(path).read_bytes()
    size = struct.unpack("<Q", content[:8])[0]
    header = json.loads(content[8:8 + size])
    metadata = header.pop("__metadata__", {})
    return {name: content[8 + size + e["data_offsets"][0]:8 + size + e["data_offsets"][1]] for name, e in header.items()}, metadata


def retention(run, versions):
    """For each fragment, whether its version is kept, and how many later ones are stored whole."""
    found = []
    for fragment, version in enumerate(versions):
        with tape(run, fragment % 2) as db:
            found.append(db.execute("SELECT total(version = ?2), total(version > ?2 AND file <> '') FROM commits"
                                    " WHERE fragment = ?1 AND kept = 1", (fragment, version)).fetchone())
    return found


def rounds(run):
    return run.status()["round"]


def test_checkpoints_while_it_trains(build):
    """Retention leaves pinned versions alone; a cut over both shards is exported without stopping a merge."""
    job = manifest(TEXT, training={"tokenBudget": 250000}, syncer={"shards": 2}, learners={"replicas": 3, "max": 4})
    with Run(build, job, PACED) as run:
        wait(lambda: rounds(run) >= 8, 60, "rounds")
        wait(lambda: sum(one["step"] > 0 for one in run.status()["learners"]) == 3, 60, "every learner's first step")
        for name in ("9.9", "nobody"):
            check("no such" in run.ask("checkpoint", "run", "--remove", name, code=2), "removing what is not there")
        check("not exported its weights yet" in run.ask("generate", "run", code=2), "text from a run without weights")
        made = run.ask("checkpoint", "run", "--name", "first")
        one = re.search(r"checkpoint (\d+\.\d+)", made).group(1)
        check("of this name" in run.ask("checkpoint", "run", "--name", "first", code=2), "a name twice")
        check("looks like" in run.ask("checkpoint", "run", "--name", "3.1", code=2), "a name like an id")
        for name in ("before new data", "try#2", "r&d", "a;b", "a=b", "a+b", "%41", "größe", "x" * 200):
            check("A-Z" in run.ask("checkpoint", "run", "--name", name, code=2), f"{name} is not refused with the rule")
        listed = run.ask("checkpoint", "run", "--list")
        line = next(l for l in listed.splitlines() if l.startswith(one))
        check("first" in line and "complete" in line, line)
        clock = line.split()[-1]
        check(re.fullmatch(r"v\d+(\.\d+){3}", clock), f"no vector clock of four fragments: {clock}")
        for s in (0, 1):
            with tape(run, s) as db:
                learners = db.execute("SELECT count(*), min(step) FROM checkpoint_learners").fetchone()
                check(learners[0] == 3 and learners[1] > 0, f"shard {s}: learners of the cut: {learners}")
        at = rounds(run)
        run.ask("export", "run", "--checkpoint", "first", "--out", "a")
        wait(lambda: rounds(run) >= at + 20, 60, "twenty rounds more: nothing has stopped")
        run.ask("export", "run", "--checkpoint", clock, "--out", "b")
        run.ask("export", "run", "--out", "now")
        a, metadata = tensors(run.folder / "a" / "model.safetensors")
        b, _ = tensors(run.folder / "b" / "model.safetensors")
        now, later = tensors(run.folder / "now" / "model.safetensors")
        check(metadata["versions"] == clock and metadata["checkpoint"] == one and metadata["job"] == "test", f"{metadata}")
        run.ask("generate", "now", "--tokens", "5")
        check(a == b and a.keys() == now.keys() and a != now, "the checkpoint has changed, or is what is there now")
        check((run.folder / "a" / "config.json").read_bytes() == (run.folder / "now" / "config.json").read_bytes(), "two configs")
        versions = [[int(v) for v in text[1:].split(".")] for text in (clock, later["versions"])]
        check(all(x <= y for x, y in zip(*versions)) and versions[0] != versions[1], f"{versions}")
        check(run.ask("checkpoint", "run", "--list").count("complete") == 1, "the export's own cut is left")
        # Kept over a kill of everything and a restart, by both shards.
        run.process.kill()
        run.process.wait(stretched(10))
        wait(lambda: not run.pids(), 10, "the end of all processes")
        check("first" in run.ask("checkpoint", "run", "--list"), "a run at rest lists its checkpoints, too")
        resume(run, *PACED)
        at = wait(lambda: any(e["event"] == "resumed" for e in run.events()) and rounds(run), 30, "the run, again")
        wait(lambda: rounds(run) >= at + 12, 60, "rounds")
        run.ask("export", "run", "--checkpoint", one, "--out", "c")
        check(tensors(run.folder / "c" / "model.safetensors")[0] == a, "the checkpoint has changed over the restart")
        wait(lambda: all(later >= 2 for _, later in retention(run, versions[0])), 60, "two later whole versions")
        check(all(kept for kept, _ in retention(run, versions[0])), "retention has dropped the checkpoint's versions")
        run.ask("checkpoint", "run", "--remove", "first")
        wait(lambda: not any(kept for kept, _ in retention(run, versions[0])), 10,
             "the removal of what only the checkpoint kept")
        run.exit(120)
        # At rest the newest versions are what the evaluator exported at the end.
        run.ask("export", "run", "--out", "last")
        check(tensors(run.folder / "last" / "model.safetensors")[0] == tensors(run.dir / "final" / "model.safetensors")[0],
              "the newest versions are not the final weights")
        # What tests/compat opens with transformers is the evaluator's export: its config is this one, to the byte.
        check((run.folder / "last" / "config.json").read_bytes() == (run.dir / "final" / "config.json").read_bytes(), "another config")
        check(run.ask("export", "run", "--checkpoint", "nine", "--out", "x", code=2).count("no checkpoint") == 1, "an unknown one")


def balance(run):
    """{what: positions} of the ledger's coverage, without a fault."""
    with tape(run) as db:
        check(db.execute("SELECT * FROM coverage_faults").fetchall() == [], "the ledger does not balance")
        return dict(db.execute("SELECT what, sum(count) FROM coverage GROUP BY what"))


def counted_by(run, clock):
    """Positions that the pushes in these versions' history had seen, told from the pushes themselves (shard 0)."""
    seen = {}
    with tape(run) as db:
        for f, version in enumerate(clock):
            for uid, lease, cursor in db.execute(
                    "SELECT uid, lease, cursor FROM participants WHERE fragment = ? AND version <= ? AND lease > 0", (f, version)):
                seen[uid] = max(seen.get(uid, (0, 0)), (lease, cursor))
        total = 0
        for uid, (lease, cursor) in seen.items():
            total += cursor + db.execute("SELECT coalesce(sum(count), 0) FROM leases WHERE uid = ? AND lease < ?", (uid, lease)).fetchone()[0]
        return total


def roll_back(run, shard, checkpoint, *options, folder=None, code=0):
    """One of two shards by itself; returns what the program says."""
    program, state = pathlib.Path(run.diloco).parent / "diloco-export", run.dir / "state" / f"shard-{shard if folder is None else folder}"
    done = subprocess.run([program, "--state-dir", state, "--shard", f"{shard}/2", "--roll-back", checkpoint, *options],
                          capture_output=True, text=True, timeout=60, check=False)
    check(done.returncode == code, f"exit code {done.returncode}: {done.stdout} {done.stderr}")
    return (done.stdout + done.stderr).strip()


def test_back_to_a_checkpoint(build):
    """A run goes on from a checkpoint of it, over two shards: weights, progress and ledger are the cut's; what came
    after stays in the tape, counts no longer and is trained on again; the whole is replayed to the bit."""
    job = manifest(TEXT, training={"tokenBudget": 250000}, syncer={"shards": 2}, learners={"replicas": 3, "max": 4})
    with Run(build, job, PACED) as run:
        wait(lambda: rounds(run) >= 12, 60, "rounds")
        run.ask("checkpoint", "run", "--name", "sound")
        line = next(l for l in run.ask("checkpoint", "run", "--list").splitlines() if "sound" in l).split()
        clock = [int(v) for v in line[-1][1:].split(".")]
        at = rounds(run)
        wait(lambda: rounds(run) >= at + 30, 60, "thirty rounds more")
        run.process.kill()
        run.process.wait(stretched(10))
        wait(lambda: not run.pids(), 10, "the end of all processes")
        counted = balance(run)["counted"]
        refusal = run.ask("run", "--resume", "run", "--checkpoint", "bad", code=2)
        check("no checkpoint" in refusal, f"to one that is not there: {refusal}")
        check("name it with --resume" in run.ask("run", "job.json", "--checkpoint", "sound", code=2), "without a run")
        check(balance(run)["counted"] == counted, "a refusal has changed the ledger")
        run.ask("export", "run", "--checkpoint", "sound", "--out", "cut")
        # As the run will do it first, to see what is there before it goes on; and shard by shard, as on a cluster.
        checkpoint = roll_back(run, 0, "sound", "--check")
        check(roll_back(run, 1, checkpoint, "--check") == checkpoint, "the shards mean different checkpoints")
        check("is of shard 0, not 1" in roll_back(run, 1, checkpoint, folder=0, code=2), "the folder of another shard")
        check(balance(run)["counted"] == counted, "looking has changed the ledger")
        for shard in (0, 1):
            check(checkpoint in roll_back(run, shard, checkpoint), "another checkpoint")
        run.ask("export", "run", "--out", "back")
        check(tensors(run.folder / "back" / "model.safetensors")[0] == tensors(run.folder / "cut" / "model.safetensors")[0],
              "the newest versions are not the checkpoint's")
        coverage = balance(run)
        check(coverage["counted"] == counted_by(run, [clock[0], 0, clock[2], 0]) < counted and "leased" not in coverage,
              f"{coverage}, before {counted}")
        with tape(run) as db:
            tokens = db.execute("SELECT t.tokens, c.tokens FROM totals t, checkpoints c WHERE c.name = 'sound'").fetchone()
            check(tokens[0] == tokens[1] > 0, f"progress is not the checkpoint's: {tokens}")
            check(db.execute("SELECT count(*) FROM events WHERE kind = 'rolled_back'").fetchone()[0] == 1, "no event")
        resume(run, "--checkpoint", "sound", *PACED)
        wait(lambda: any(e["event"] == "rolled_back" for e in run.events()), 20, "the event")
        wait(lambda: uids_of(run, ".2."), 30, "learners of this life")
        at = rounds(run)
        wait(lambda: rounds(run) >= at + 8, 60, "eight rounds more")
        run.process.kill()
        run.process.wait(stretched(10))
        wait(lambda: not run.pids(), 10, "the end of all processes")
        (run.dir / "rolling-back").write_text("sound")  # As a roll-back leaves it that is cut off between two shards.
        resume(run, *PACED)
        wait(lambda: len([e for e in run.events() if e["event"] == "rolled_back"]) == 2, 20, "the roll-back's end")
        run.exit(120)
        report = run.report()
        check(report["phase"] == "Succeeded" and report["tokens"] >= 250000, f"{report['phase']} {report['tokens']}")
        check(not (run.dir / "rolling-back").exists(), "the mark of a roll-back under way is left")
        check(balance(run)["counted"] > coverage["counted"], "nothing counts any more")
        result = json.loads(run.ask("replay", "run", "--json", "--quiet"))
        check(result["replayMismatches"] == 0 and result["replayedRounds"] > at + 8, f"{result}")


def automatic(run):
    """Ids of the checkpoints that nobody asked for, the newest first, and those of them that every shard has."""
    rows = [line.split() for line in run.ask("checkpoint", "run", "--list").splitlines() if "(automatic)" in line]
    return [row[0] for row in rows], [row[0] for row in rows if "partial" not in row]


def test_some_are_made_by_themselves_and_the_last_good_one_is_found(build):
    job = manifest(TEXT, training={"tokenBudget": 10**12}, syncer={"shards": 2, "checkpointSeconds": 0.5},
                   learners={"replicas": 2, "max": 2})
    with Run(build, job, PACED) as run:
        def ids():
            return [one for one in automatic(run)[1] if int(one.split(".")[1]) >= 14 * 16] if rounds(run) > 0 else None
        wait(ids, 90, "the fifteenth checkpoint")

        def is_thinned():  # A listing is not atomic, and may fall between an addition and a removal.
            every, whole = automatic(run)
            return 10 <= len(whole) <= 12 and len(every) <= 14 and whole[-1] == "1.1"
        wait(is_thinned, 30, "10 to 12 checkpoints, the first among them")
        wait(lambda: sum(line.split()[-3] != "-" for line in run.ask("checkpoint", "run", "--list").splitlines()[1:]) >= 3, 60,
             "the losses of three")
        run.process.kill()
        run.process.wait(stretched(10))
        wait(lambda: not run.pids(), 10, "the end of all processes")
        # An earlier version has stored this run, whose loss has run away since all but the oldest two.
        _, whole = automatic(run)
        for shard in (0, 1):
            with contextlib.closing(sqlite3.connect(run.dir / f"state/shard-{shard}/tape.db")) as db, db:
                db.execute("DELETE FROM counters WHERE name LIKE 'evidence.%'")
                db.execute("INSERT OR REPLACE INTO checkpoint_losses SELECT id, 5 FROM checkpoints")
                for one in whole[-2:]:
                    epoch, number = map(int, one.split("."))
                    db.execute("UPDATE checkpoint_losses SET loss = 2 WHERE id = ?", ((epoch << 20) + number,))
        resume(run, "--checkpoint", "good", *PACED)
        wait(lambda: any(e["event"] == "rolled_back" for e in run.events()), 30, "the roll-back")
        wait(lambda: rounds(run) > 0, 30, "the run, again")
        check(f"rolled back to checkpoint {whole[-2]}" in run.text() or f"rolled back to checkpoint {whole[-2]}" in
              (run.folder / "output").read_text(), f"not to {whole[-2]}: {run.text()[-400:]}")


if __name__ == "__main__":
    main([test_some_are_made_by_themselves_and_the_last_good_one_is_found, test_checkpoints_while_it_trains, test_back_to_a_checkpoint])
