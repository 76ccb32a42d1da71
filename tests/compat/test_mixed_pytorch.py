"""PyTorch learners with the package and library of $OLD_TREE train beside current ones. upgrade.sh runs it."""
import json
import os
import sys
from pathlib import Path

from safetensors.numpy import load_file

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "integration" / "lib"))
from ensemble import TEXT, Ensemble, check, main, manifest, wait
from stored_run import call

MODELS = ("batchnorm", "stream", "seeded")


def train(build, order, model):
    """The syncer is of the first learner's version."""
    old = Path(os.environ["OLD_TREE"])
    versions = {"old": (old, old / "build" / "release"), "new": (HERE.parents[1], Path(build).resolve())}
    job = manifest(TEXT)
    job["spec"] |= {"training": {"tokenBudget": 10**9}, "sync": {"fragments": 2, "warmup": {"steps": 50}}}
    with Ensemble(versions[order[0]][1], job, text=False) as ensemble:
        ensemble.start_syncers()
        for number, version in enumerate(order):
            tree, built = versions[version]
            process = ensemble.start(version, [
                "env", f"PYTHONPATH={tree}/worker/python", f"DILOCO_LIBRARY={built}/lib/libdiloco.so.0",
                "DILOCO_JOB=test", f"DILOCO_ENDPOINTS={ensemble.endpoints()}", f"DILOCO_LEARNER={number}",
                f"DILOCO_TOKEN_FILE={ensemble.token_file}", sys.executable, HERE / "regression_learner.py", model])
            wait(lambda n=number, p=process: p.poll() is not None or ensemble.learner(n)["pushesMerged"] >= 20, 120,
                 f"merged pushes of the {version} learner")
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
        if model == "batchnorm":
            check(all(result["mean"] == exported["1.running_mean"].tolist() for result in results), "other statistics")
            check(results[0]["eval_error"] < 0.05, f"unexplained variance in eval mode: {results[0]['eval_error']}")


def test_a_new_learner_joins_an_old_job(build):
    for model in MODELS:
        train(build, ("old", "new"), model)


def test_an_old_learner_joins_a_new_job(build):
    for model in MODELS:
        train(build, ("new", "old"), model)


if __name__ == "__main__":
    main([test_a_new_learner_joins_an_old_job, test_an_old_learner_joins_a_new_job])
