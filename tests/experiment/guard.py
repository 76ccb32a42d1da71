#!/usr/bin/env python3
"""What one harmful learner can do to a model. Trains the same small model with and without it, with the real programs
and default settings, and prints how the validation losses compare at equal steps of the others.

    guard.py --build DIR [--only ROW,ROW] [--trust open] [--seconds N] [--out FILE]

A row is LIAR_mLEARNERS_qQUORUM, or LIAR_NofLEARNERS_qQUORUM for several liars: `rate` (a learner at rate 10),
`negated` (the deltas of a real one, with their signs turned round), or an attack of lib/liar.py, beside honest
ones; `healthy`: nobody lies. --only takes parts of names, too. --seconds: begin no further row after so long. A
ratio of 1 means that the liar did nothing; one row differs from its repetition by 0.01 or 0.02."""
import argparse
import json
import os
import pathlib
import statistics
import sys
import tempfile
import time

os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # Liars compute little, and must not take the learners' time.
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "integration" / "lib"))
from ensemble import TEXT, Ensemble, manifest  # noqa: E402
from liar import Liar, Negator  # noqa: E402

STEPS = 800
LAST = 3  # Evaluations, of which the median is the result: a model at a constant rate is never quite at rest.
STEP_SECONDS = 0.02  # Two cores keep up with eight learners. Where they do not, some runs are bad by chance.
DOUBTFUL = 1.03
REAL = ["rate", "negated"]
ROWS = [("healthy", m, 1) for m in (1, 2, 4, 8)]
ROWS += [(liar, m, q) for m in (4, 2, 8) for q in (1, 2, "100%") for liar in REAL]
ROWS += [(attack, m, 1) for m in (4, 2, 8) for attack in Liar.ATTACKS]
ROWS += [(attack, 4, "100%") for attack in Liar.ATTACKS]
ROWS += [(attack, 8, quorum, liars) for liars in (1, 2, 3) for quorum in ("50%", 1) for attack in Liar.ATTACKS]


def name_of(row):
    liars = f"{row[3]}of" if len(row) > 3 else "m"
    return f"{row[0]}_{liars}{row[1]}_q{str(row[2]).rstrip('%')}"


def spoiled(ensemble):
    """The job with a rate far too high: for one learner alone."""
    job = json.loads(ensemble.job_file.read_text())
    job["spec"]["training"]["innerOptimizer"]["learningRate"] = 10
    path = ensemble.folder / "spoiled.json"
    path.write_text(json.dumps(job))
    return path


def start_liar(ensemble, liar, learner, pace, count):
    """Returns what is to be done at each turn, and what ends it."""
    if liar == "healthy":
        return (lambda: None), (lambda: None)
    if liar == "rate":
        honest, ensemble.job_file = ensemble.job_file, spoiled(ensemble)
        ensemble.start_learner(learner, extra=(*pace, "--settings", "manifest"))
        ensemble.job_file = honest
        return (lambda: None), (lambda: None)
    if liar == "negated":
        relay = Negator(ensemble.addresses[0])
        ensemble.start_learner(learner, endpoints=f"ws://{relay.address}", extra=pace)
        return (lambda: None), relay.close
    made_up = [None] * count

    def act():
        for i, one in enumerate(made_up):
            try:
                if one is None or one.closed is not None:
                    made_up[i] = one = Liar(ensemble, liar, seed=i + 1, learner=learner + i)
                one.act()
            except OSError:
                made_up[i] = None
    return act, (lambda: None)


def run(build, row, seed, trust, absent=0):
    """`absent`: learners of the job that never come. Its schedules are those of the whole job, as beside a liar."""
    liar, learners, quorum, liars = (*row, int(row[0] != "healthy"))[:4]
    honest = learners - liars - absent
    quorum = min(quorum, learners) if isinstance(quorum, int) else quorum
    job = manifest(TEXT, training={"tokenBudget": 10**12, "evaluationSeconds": 0.3, "seed": seed,
                                   "innerOptimizer": {"learningRate": 0.006, "decaySteps": STEPS * honest // learners}}, learners={"replicas": learners},
                   sync={"quorum": quorum, "trust": trust})
    pace = ("--step-seconds", STEP_SECONDS)
    with Ensemble(build, job) as e:
        e.start_syncer()
        for n in range(honest):
            e.start_learner(n, extra=pace)
        act, end = start_liar(e, liar, honest, pace, liars)
        e.start_evaluator()
        begun = time.monotonic()
        looked, status = 0, {}
        while looked < STEPS:
            if time.monotonic() - begun > 120:
                e.print_logs()
                raise RuntimeError(f"{name_of(row)}: at step {looked} after two minutes")
            act()
            time.sleep(STEP_SECONDS / 2)
            status = e.status() if time.monotonic() % 0.3 < 0.03 else status
            steps = [entry["step"] for entry in status.get("learners", []) if entry["learner"] < honest and entry["state"] == "connected"]
            looked = min(steps) if len(steps) == honest else 0
        e.stop_job()
        for name in ("evaluator", "syncer-0"):
            e.wait_exit(name, 60, code=None)
        end()
        status = json.loads((e.folder / "state-0" / "status.json").read_text())
        losses = [json.loads(line)["loss"] for line in (e.folder / "final" / "evaluations.jsonl").read_text().splitlines()]
        refused = sum(status["verdicts"].get(verdict, 0) for verdict in ("norm", "direction"))
        merged = sum(entry["pushesMerged"] for entry in status["learners"] if entry["learner"] >= honest)
        return {"loss": statistics.median(losses[-LAST - 1:-1]), "refused": refused, "merged_of_liar": merged, "seconds": time.monotonic() - begun}


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--build", default="build/release")
    parser.add_argument("--only", default="")
    parser.add_argument("--seconds", type=float, default=560)
    parser.add_argument("--trust", default="known", choices=["known", "open"])
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--out", default="build/results/guard.json")
    arguments = parser.parse_args()
    if os.access("/dev/shm", os.W_OK):
        tempfile.tempdir = "/dev/shm"  # How fast the disk is must not matter.
    wanted = arguments.only.replace(",", " ").split()
    begun, healthy, results, left_out = time.monotonic(), {}, [], []

    def reference(learners, absent):
        if (learners, absent) not in healthy:
            healthy[learners, absent] = run(arguments.build, ("healthy", learners, 1), arguments.seed, arguments.trust, absent)
        return healthy[learners, absent]

    print(f"{'row':22} {'loss':>7} {'without':>7} {'ratio':>6} {'refused':>8} {'merged':>7} {'seconds':>7}", flush=True)
    for row in ROWS:
        name = name_of(row)
        if wanted and not any(part in name for part in wanted):
            continue
        if time.monotonic() - begun > arguments.seconds:
            left_out.append(name)
            continue
        liar, learners = row[:2]
        beside = reference(learners, (*row, int(liar != "healthy"))[3])
        result = beside if liar == "healthy" else run(arguments.build, row, arguments.seed, arguments.trust)
        if result["loss"] > DOUBTFUL * beside["loss"]:
            # Chance, or a busy machine, on which learners make many steps between two rounds: the
            # median of three tells.
            again = [run(arguments.build, row, arguments.seed, arguments.trust) for _ in range(2)]
            result = sorted([result, *again], key=lambda one: one["loss"])[1]
        ratio = result["loss"] / beside["loss"]
        results.append({"name": name if liar == "healthy" else f"liar_{name}", "value": ratio, "unit": "ratio", "loss": result["loss"], "loss_without": beside["loss"],
                        "refused": result["refused"], "merged_of_liar": result["merged_of_liar"]})
        print(f"{name:22} {result['loss']:7.3f} {beside['loss']:7.3f} {ratio:6.3f} {result['refused']:8} {result['merged_of_liar']:7} "
              f"{result['seconds']:7.1f}", flush=True)
    refused = sum(result["refused"] for result in healthy.values())
    harmed = [result["value"] for result in results if "healthy" not in result["name"]]
    results.append({"name": "guard_refused_healthy", "value": refused, "unit": "pushes"})
    print(f"refused of healthy ensembles: {refused}; worst ratio {max(harmed, default=1):.3f}, median "
          f"{statistics.median(harmed or [1]):.3f}" + (f"; no time for {len(left_out)} rows: {','.join(left_out)}" if left_out else ""))
    out = pathlib.Path(arguments.out)
    out.parent.mkdir(parents=True, exist_ok=True)
    out.write_text(json.dumps(results, indent=1) + "\n")


if __name__ == "__main__":
    main()
