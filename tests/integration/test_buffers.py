#!/usr/bin/env python3
"""Buffers cost only their own bytes and keep their precision: through a relay, on a mirror, and on disk."""
import hashlib
import json
import pathlib
import sys
import tarfile

from lib.ensemble import check, main, wait
from lib.sites import Home
from oracle import safetensors_reader
from test_site_relay import DELTA_BYTES, await_sums, large_job, rows
from test_sites import free_address, get

HERE = pathlib.Path(__file__).resolve().parent
LEARNER = [sys.executable, str(HERE / "lib/buffer_learner.py")]
ERROR_MAX = 0.02  # A change of 1 is off by 0.004 in 8 bits, and by 0.07 in 4.


def exported_hashes(home):
    """Through an export server, as on a cluster, which sends only the bytes of each file that are asked for."""
    export, address = [f"{home.diloco}-export", "--token-file", "run/token"], free_address()
    server = home.start("server", [*export, "--state-dir", "run/state/shard-0", "--shard", "0/1", "--serve", address])
    wait(lambda: get(address, "/"), 30, "the export server")
    home.start("export", [*export, "--from", address, "--out", "exported"])
    home.await_exit("export", 0)
    server.terminate()
    tensors, _ = safetensors_reader.read(home.folder / "exported/model.safetensors")
    check(all(values[0] > 1 for name, values in tensors.items() if name.endswith("mean")), "a buffer was never merged")
    return {name: hashlib.sha256(values.numpy().tobytes()).hexdigest() for name, values in tensors.items()}


def check_results(home, learners):
    results = [json.loads(path.read_text()) for path in home.folder.glob("*/buffers-*.json")]
    exported = exported_hashes(home)
    check([result["hashes"] for result in results] == [exported] * learners, "not all learners end with the export")
    errors = [result["error"] for result in results]
    check(min(errors) > 1e-5 and max(errors) < ERROR_MAX, f"the buffers were off by {errors}")


def bytes_per_round(home, rounds=16):
    """The site's bytes in the worse direction."""
    before = home.status()
    after = wait(lambda: (now := home.status())["round"] >= before["round"] + rounds and now, 90, "rounds")
    old, new = (next(site for site in status["sites"] if site["site"] == "lab") for status in (before, after))
    return max(new[way] - old[way] for way in ("bytesIn", "bytesOut")) / (after["round"] - before["round"])


def start(home, program, learners):
    home.listen("--", *program)
    home.await_merge(0)
    home.invite("lab", "--learners", learners)
    home.join("lab", "--learners", str(learners), "--", *program)


def steady_job(**sync):
    job = large_job(shards=1)
    job["spec"]["sync"] |= {"warmup": {"steps": 0}, **sync}
    job["spec"]["syncer"]["keepPushes"] = True
    return job


def test_a_site_shares_fragments_with_buffers(build, program=(*LEARNER, "c")):
    """A joiner gets the model that the relay has computed from deltas, and a restarted syncer reads it from them."""
    with Home(build, steady_job()) as home:
        start(home, program, 2)
        await_sums(home, 2)
        # Two pushes in 8 bits would be 4 times as much, and an update in float32 8 times.
        copies = bytes_per_round(home) / DELTA_BYTES
        check(0.5 < copies < 2.6, f"{copies:.2f} copies")
        home.ask("kill", "lab", "learner", 501)
        wait(lambda: home.learner(501)["uid"].endswith(".2"), 60, "the replacement")
        home.await_merge(501)
        home.ask("kill", "run", "syncer", 0)
        wait(lambda: len(rows(home, "SELECT 1 FROM epochs")) == 2, 60, "the syncer's restart")
        await_sums(home, 2)
        home.finish("lab")
        check_results(home, 3)
        check(not rows(home, "SELECT 1 FROM commits WHERE version > 1 AND codec = 0"), "a version was stored whole")
        home.ask("replay", "run", "--quiet", "--verify-only")


def test_updates_from_a_mirror(build, program=(*LEARNER, "c")):
    """Another outer optimizer has no update stream, so each learner gets differences of its own, as on a slow link."""
    job = steady_job(compression="int2", broadcastCompression="int2", outerOptimizer={"type": "nesterov"})
    with Home(build, job) as home:
        start(home, program, 1)
        wait(lambda: home.learner(500)["pushesMerged"] >= 8, 90, "the site's pushes")
        copies = bytes_per_round(home) / DELTA_BYTES
        check(0.2 < copies < 1, f"{copies:.2f} times the bytes of 4 bits")
        home.finish("lab")
        check(rows(home, "SELECT 1 FROM entries WHERE kind = 'apply' AND text LIKE '% +int2'"), "there was no mirror")
        check_results(home, 2)


def test_a_tail_of_several_chunks(build):
    """A chunk has up to 65,536 elements. With one fragment, the long buffer is neither split nor without weights."""
    mirrored = {"broadcastCompression": "int2", "outerOptimizer": {"type": "nesterov"}}
    for sync, update in (({}, "=int4"), (mirrored, "+int2")):
        with Home(build, steady_job(fragments=1, interval=8, **sync)) as home:
            start(home, [*LEARNER, "c", "0.1", "70000"], 2)
            wait(lambda: min(home.learner(number)["pushesMerged"] for number in (500, 501)) >= 4, 90, "the pushes")
            if not sync:
                await_sums(home, 2)
            home.finish("lab")
            check(rows(home, f"SELECT 1 FROM entries WHERE kind = 'apply' AND text LIKE '% {update}'"), f"no {update}")
            check_results(home, 3)
            home.ask("replay", "run", "--quiet", "--verify-only")


def test_stored_runs_with_buffers_open_and_resume(build):
    """Each fixture is a stopped run of buffer_learner.py. Schema 11 stored whole versions, and 12 deltas with tails."""
    for schema in (11, 12):
        with Home(build, steady_job()) as home:
            with tarfile.open(HERE.parent / f"compat/fixtures/buffers-{schema}.tar.xz") as archive:
                archive.extractall(home.folder)
            check(exported_hashes(home) == json.loads(home.read("hashes.json")), f"the export of schema {schema}")
            (home.folder / "exported").rename(home.folder / "exported-before")
            home.start("run", [home.diloco, "run", "--resume", "run", "--", *LEARNER, "c", "0.02"])
            wait(lambda: home.learner(0)["pushesMerged"] >= 12, 60, "merged pushes")
            home.finish()
            check_results(home, 1)


if __name__ == "__main__":
    main([test_a_site_shares_fragments_with_buffers, test_updates_from_a_mirror, test_a_tail_of_several_chunks,
          test_stored_runs_with_buffers_open_and_resume])
