#!/usr/bin/env python3
"""Large transfers under TLS use several threads in learners and syncers, and small ones do not."""
import pathlib
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parent / "lib"))
from ensemble import TEXT, Ensemble, check, main, manifest  # noqa: E402

COSTS = pathlib.Path(__file__).parent.parent / "bench/scale_costs.c"
POOL = "large transfers use several threads"
PARAMETERS = 2**22


def machine(e, processors, **settings):
    """The prefix of a command that sees so many processors, and pays the costs of scale_costs.c."""
    library = e.folder / "costs.so"
    if not library.exists():
        subprocess.run(["cc", "-D_GNU_SOURCE", "-shared", "-fPIC", "-o", library, COSTS], check=True)
    return ["env", f"LD_PRELOAD={library}", f"PROCESSORS={processors}", *(f"{k}={v}" for k, v in settings.items())]


def start_weightless(e, learner, prefix, scatter_seconds=0):
    e.start(f"learner-{learner}", [
        *prefix, "DILOCO_JOB=test", f"DILOCO_ENDPOINTS={e.endpoints()}", f"DILOCO_TOKEN={e.token}",
        e.bin.parent / "tools/weightless", learner, PARAMETERS, 0.05, scatter_seconds / (4 * PARAMETERS)])


def job(shards, **sync):
    document = manifest("unused")
    document["spec"].update(training={"tokenBudget": "1T"}, syncer={"shards": shards}, learners={"replicas": 4},
                            sync={"warmup": {"steps": 0}, **sync})
    return document


def network_threads(process):
    names = [path.read_text().strip() for path in pathlib.Path(f"/proc/{process.pid}/task").glob("*/comm")]
    return names.count("diloco-net")


def merged(e, learner, shard):
    return e.learner(learner, shard)["pushesMerged"]


def check_undisturbed(e, connections):
    for shard in range(e.shards):
        metrics = e.metrics(shard)
        check(metrics["diloco_protocol_errors_total"] == 0, f"shard {shard} received broken frames")
        check(metrics["diloco_connections_total"] == connections, f"a learner reconnected to shard {shard}")
    check(not any("ThreadSanitizer" in e.log(name) for name in e.processes), "a data race")


def test_large_transfers_use_threads(build):
    """Every chunk is hashed, so a byte in the wrong place would end its connection."""
    with Ensemble(build, job(3, fragments=6, interval=6), text=False, tls=True) as e:
        for shard in range(e.shards):
            e.start_syncer(shard, prefix=machine(e, 1 + shard, TLS_SECONDS=2e-8))
        for learner, processors in enumerate((1, 2, 8, 8)):
            start_weightless(e, learner, machine(e, processors))
        e.wait(lambda: all(merged(e, n, shard) >= 6 for n in range(4) for shard in range(3)), 120, "rounds", every=0.3)
        threads = [network_threads(e.processes[f"learner-{n}"]) for n in range(4)]
        check(threads == [1, 2, 3, 3], f"network threads: {threads}")
        check_undisturbed(e, connections=4)

        admission = e.learner(3)["admission"]
        e.processes["learner-3"].kill()
        e.wait_exit("learner-3", 10, code=None)
        start_weightless(e, 3, machine(e, 8))
        e.wait(lambda: e.learner(3)["admission"] > admission and all(merged(e, 3, shard) >= 4 for shard in range(3)),
               120, "the joiner's pushes", every=0.3)
        pools = [POOL in e.log(f"syncer-{shard}") for shard in range(3)]
        check(pools == [False, True, True], f"syncers with a pool: {pools}")
        check(all(e.metrics(shard)["diloco_protocol_errors_total"] == 0 for shard in range(3)), "broken frames")
        check(not any("ThreadSanitizer" in e.log(name) for name in e.processes), "a data race")


def test_a_small_job_keeps_one_thread(build):
    with Ensemble(build, manifest(TEXT, training={"tokenBudget": 10**9}, syncer={"shards": 2}), tls=True) as e:
        for shard in range(e.shards):
            e.start_syncer(shard, prefix=machine(e, 8, TLS_SECONDS=2e-9))
        learners = [e.start_learner(learner, prefix=machine(e, 8)) for learner in range(2)]
        e.wait(lambda: all(merged(e, n, shard) >= 4 for n in range(2) for shard in range(2)), 60, "rounds")
        check([network_threads(learner) for learner in learners] == [1, 1], "a learner has several network threads")
        check(POOL not in e.log("syncer-0") + e.log("syncer-1"), "a syncer has a pool for transfers")


def test_a_long_upload_outlasts_the_timeout(build):
    """The learner writes more slowly than the syncer reads, so its socket never fills."""
    with Ensemble(build, job(1, fragments=1, heartbeatSeconds=0.5, timeoutSeconds=3), text=False, tls=True) as e:
        e.start_syncer()
        start_weightless(e, 0, machine(e, 1, TLS_SECONDS=6 / (4 * PARAMETERS)))
        e.wait(lambda: e.learner(0)["step"] > 0, 60, "the first step", every=0.3)
        check_undisturbed(e, connections=1)


def test_a_joiner_gets_a_large_model_once(build):
    """Its download and its scatter outlast several intervals, in each of which every fragment changes."""
    with Ensemble(build, job(1, fragments=4), text=False, tls=True) as e:
        e.start_syncer()
        slow = machine(e, 1, TLS_SECONDS=1 / (4 * PARAMETERS))
        start_weightless(e, 0, slow)
        e.wait(lambda: merged(e, 0, 0) >= 12, 60, "rounds", every=0.3)
        before = e.status()
        start_weightless(e, 1, slow, scatter_seconds=6)
        e.wait(lambda: e.learner(1)["step"] > 0, 60, "the joiner's first step")
        after = e.status()
        rounds = after["round"] - before["round"]
        deltas = rounds * PARAMETERS / 4 * 132 / 256  # For the other learner.
        sent = (after["bytesOut"] - before["bytesOut"] - deltas) / (4 * PARAMETERS)
        check(rounds >= 8, "the job stood still")
        check(0.8 < sent < 1.5, f"the joiner was sent {sent:.2f} models")
        e.wait(lambda: merged(e, 1, 0) >= 12, 60, "the joiner's pushes", every=0.3)


if __name__ == "__main__":
    main([test_large_transfers_use_threads, test_a_small_job_keeps_one_thread, test_a_long_upload_outlasts_the_timeout,
          test_a_joiner_gets_a_large_model_once])
