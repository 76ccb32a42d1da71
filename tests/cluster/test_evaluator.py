"""A submitted job gets an evaluator, which is repaired while the job trains. Its learner overruns after training."""

import json
import os
import pathlib
import sys
import tempfile

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube, stock_image
from lib.kube import Namespace, Release, check, wait
from patience import stretched
from test_commands import JOB, Owner
from test_firewall import DILOCO, IMAGE
from test_storage import ENDLESS

TRAIN = """
import subprocess, time
subprocess.run(["diloco-worker", "learn"], check=True)
time.sleep(3600)
"""
EVALUATE = """
import argparse, os
argparse.ArgumentParser().parse_args()
os.execvp("diloco-worker", ["diloco-worker", "evaluate", "--export", "out"])
"""


def repair_evaluator(me):
    def training_pods():
        return {kube.uid(pod) for pod in [*namespace.running(JOB).values(), namespace.get("pod", f"{JOB}-syncer-0")]}

    namespace = me.namespace
    with me.started("submit", "../job.yaml", "--image", IMAGE, "--evaluator", "python3 evaluate.py --typo", "--",
                    "python3", "train.py") as submit:
        wait("submit reports the failure", 120, lambda: "EvaluatorFailed" in submit.said())
        check("unrecognized arguments: --typo" in namespace.condition(JOB, "Degraded")[2], submit.said())
    before = training_pods()
    with me.started("submit", f"--resume={JOB}", "--evaluator", "python3 evaluate.py"):
        wait("a validation loss", 120, lambda: namespace.job(JOB)["status"]["syncer"].get("validationLoss"))
        wait("the evaluator's output", 60, (me.folder / f"runs/{JOB}/logs/evaluator.log").exists)
    check(namespace.condition(JOB, "Degraded")[0] == "False", namespace.condition(JOB, "Degraded"))
    check(training_pods() == before, "a new evaluator disturbed the training")


def scripts_are_evaluated_and_limited():
    stock_image.make(IMAGE, DILOCO.with_name("diloco-worker"))
    with Release.serving("evaluator"), Namespace("evaluator") as namespace, tempfile.TemporaryDirectory() as name:
        me = Owner(namespace, pathlib.Path(name, "me"))
        (me.folder / "train.py").write_text(TRAIN)
        (me.folder / "evaluate.py").write_text(EVALUATE)
        pools = [{"name": "p", "replicas": 1, "template": kube.pod_template(step_seconds=0.05)}]
        job = kube.job("mine", replicas=1, pools=pools, training=ENDLESS)
        job["spec"]["learners"]["afterTrainingSeconds"] = 30
        (me.folder.parent / "job.yaml").write_text(json.dumps(job))
        repair_evaluator(me)
        with me.started("submit", f"--resume={JOB}", "--budget", str(namespace.page(JOB)["tokens"] + 8000)) as submit:
            check(submit.wait(stretched(300)) == 1, submit.said())
            check("learner 0 was stopped in its work after training" in submit.said(), submit.said())
            check("ScriptFailed" in submit.said(), submit.said())
        label = json.loads((me.folder / f"runs/{JOB}/final/lineage.json").read_text())
        check(label["tokens"] > 0 and not label["finished"], label)


if __name__ == "__main__":
    if not kube.OWN_CLUSTER:
        sys.exit("this scenario needs the test cluster on this machine, for its image")
    kube.main(scripts_are_evaluated_and_limited)
