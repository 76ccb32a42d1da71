"""PyTorch learners with the package and library of earlier versions train beside current ones.

upgrade.sh runs it. $OLD_TREE is the oldest version, $STREAM_TREE the first with streams, and $RELEASE_TREE the last.
"""
import json
import os
import sys
from pathlib import Path

from safetensors.numpy import load_file

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "integration" / "lib"))
from ensemble import TEXT, Ensemble, check, main, manifest, wait
from stored_run import call


def train(build, order, model, *environment, refusal=None, syncer="new"):
    old, last = Path(os.environ["STREAM_TREE" if model == "stream" else "OLD_TREE"]), Path(os.environ["RELEASE_TREE"])
    versions = {"old": (old, old / "build" / "release"), "last": (last, last / "build" / "release"),
                "new": (HERE.parents[1], Path(build).resolve())}
    job = manifest(TEXT)
    job["spec"] |= {"training": {"tokenBudget": 10**9}, "sync": {"fragments": 2, "warmup": {"steps": 50}}}
    with Ensemble(versions[syncer][1], job, text=False) as ensemble:
        ensemble.start_syncers()
        for number, version in enumerate(order):
            tree, built = versions[version.split("-")[0]]
            process = ensemble.start(version, [
                "env", *environment,
                f"PYTHONPATH={tree}/worker/python", f"DILOCO_LIBRARY={built}/lib/libdiloco.so.0",
                "DILOCO_JOB=test", f"DILOCO_ENDPOINTS={ensemble.endpoints()}", f"DILOCO_LEARNER={number}",
                f"DILOCO_TOKEN_FILE={ensemble.token_file}", sys.executable, HERE / "regression_learner.py", model])
            wait(lambda n=number, p=process: p.poll() is not None or ensemble.learner(n)["pushesMerged"] >= 20, 120,
                 f"merged pushes of the {version} learner")
            if refusal and number == 1:
                check(process.poll() in (1, 3) and refusal in ensemble.log(version), f"no refusal with {refusal}")
                merged = ensemble.learner(0)["pushesMerged"]
                wait(lambda m=merged: ensemble.learner(0)["pushesMerged"] > m, 60, "a merge after the refusal")
                return None
            check(process.poll() is None, f"the {version} learner exited with {process.returncode}")
        ensemble.post("/finish")
        for name in (*order, "syncer-0"):
            ensemble.wait_exit(name, 60)
        call(ensemble.bin / "diloco-export", "--state-dir", "state-0", "--out", "out", cwd=ensemble.folder)
        exported = load_file(ensemble.folder / "out" / "model.safetensors")
        weights = exported["0.weight"].tolist()
        results = [json.loads(ensemble.log(version).splitlines()[-1]) for version in order]
        check(all(result["weights"] == weights for result in results), "a learner's weights are not the exported ones")
        check(results[0]["error"] < 0.05, f"unexplained variance {results[0]['error']}")
        check(results[1]["peer"] == 0, "the second learner did not get the first one's optimizer state")
        return exported, results


def test_new_joins_old_with_buffers(build):
    train(build, ("old", "new"), "batchnorm")


def test_old_joins_new(build):
    train(build, ("new", "old"), "plain")


def test_old_joins_new_with_buffers(build):
    """The old package exchanges no buffers. The export has those of the new learner."""
    exported, results = train(build, ("new", "old"), "batchnorm")
    check(exported["1.running_mean"].tolist() == results[0]["mean"] != results[1]["mean"], "the exported statistics")
    check(results[0]["eval_error"] < 0.05, f"unexplained variance with merged statistics: {results[0]['eval_error']}")


def test_the_refusal_for_named_buffers_names_the_remedy(build):
    """The old package passes the buffers in `buffers=` through the outer optimizer, like weights."""
    train(build, ("new", "old"), "named", refusal="DILOCO_BUFFERS=named")
    train(build, ("new", "old"), "named", "DILOCO_BUFFERS=named")


def test_a_stream_that_old_learners_began(build):
    train(build, ("old", "old-too"), "stream")
    train(build, ("old", "new"), "stream")


def test_the_refusal_for_a_newer_ledger_names_the_remedy(build):
    """Old packages know neither streams in blocks nor the order of a script's sampler."""
    for loader in ("stream", "seeded"):
        train(build, ("new", "old"), loader, refusal="DILOCO_LEDGER=0.1")
        train(build, ("new", "old"), loader, "DILOCO_LEDGER=0.1")


def test_the_last_release(build):
    for model in ("batchnorm", "stream", "seeded"):
        train(build, ("last", "new"), model, syncer="last")
        train(build, ("new", "last"), model)


if __name__ == "__main__":
    main([test_new_joins_old_with_buffers, test_old_joins_new, test_old_joins_new_with_buffers,
          test_the_refusal_for_named_buffers_names_the_remedy, test_a_stream_that_old_learners_began,
          test_the_refusal_for_a_newer_ledger_names_the_remedy, test_the_last_release])
