"""The job that the documents show for a model which one pod cannot hold, as a user has it: crds/samples/sharded.yaml,
whose learners are two pods that train docs/examples/train_fsdp.py with PyTorch under torchrun. First the command is
wrong and gets corrected. Then the node of one of the pods stops, a learner joins late, and the job is suspended,
resumed and ended. What needs no PyTorch is in test_gangs.py."""
import contextlib
import json
import os
import re
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube, trainer  # noqa: E402
from lib.kube import Failed, Namespace, Release, check, kubectl, merge, wait  # noqa: E402
from lib.settings import NODES, ROOT, STATE, STORAGE_CLASS  # noqa: E402
from test_gangs import JOB, replaced, status, suspend_and_resume, trains, whole  # noqa: E402

SAMPLE = ROOT / "crds" / "samples" / "sharded.yaml"
GUIDE = ROOT / "docs" / "pytorch-reference.md"
GPU = "nvidia.com/gpu"


@contextlib.contextmanager
def nodes_with_gpus(count):
    """Both nodes have so many GPUs to give, though nothing is behind them."""
    try:
        for node in NODES:
            kube.set_capacity(node, count, GPU)
        yield
    finally:
        for node in NODES:
            kube.set_capacity(node, None, GPU)


def sample(folders):
    """The sample, with sizes that fit this machine, PyTorch from it, and the script's optional folder for the weights.
    All else is as the user has it."""
    job = json.loads(kubectl("create", "--dry-run=client", "-o", "json", "-f", SAMPLE).stdout)
    pool = job["spec"]["learners"]["pools"][0]
    merge(job["spec"], {"syncer": {"shards": 1, "storage": {"size": "1Gi", "storageClassName": STORAGE_CLASS},
                                   "template": {"spec": {"nodeSelector": {"kubernetes.io/hostname": NODES[0]}}}},
                        "learners": {"min": 1, "replicas": 1}})
    pool["replicas"] = 1
    container = pool["template"]["spec"]["containers"][0]
    container["resources"] = {"limits": {GPU: "1", "memory": "2Gi", "cpu": "900m"}, "requests": {"cpu": "50m", "memory": "256Mi"}}
    container["env"] = [{"name": "OMP_NUM_THREADS", "value": "1"}]
    container["volumeMounts"] += [{"name": trainer.MACHINE, "mountPath": path, "subPath": path.strip("/"), "readOnly": True}
                                  for path in sorted(folders)]
    container["command"].append("/weights")
    container["volumeMounts"].append({"name": "weights", "mountPath": "/weights"})
    pool["template"]["spec"]["volumes"] += [{"name": claim, "persistentVolumeClaim": {"claimName": claim}}
                                            for claim in (trainer.MACHINE, "weights")]
    return job


def users_image(job, interpreter):
    user = re.search(r"^ +USER (\S+)$", GUIDE.read_text(encoding="utf-8"), re.M)
    check(user, f"{GUIDE} has no Dockerfile with a USER, and pods may not run as root")
    trainer.make_image(job["spec"]["learners"]["pools"][0]["template"]["spec"]["containers"][0]["image"], interpreter, user[1])


def corrected(namespace, job):
    """The command names a program that does not cut its model. An event says why it ends, and the
    corrected job trains."""
    container = job["spec"]["learners"]["pools"][0]["template"]["spec"]["containers"][0]
    right, container["command"] = container["command"], ["torchrun", "/app/train.py", "/data/text.txt"]
    namespace.apply(job)
    wait("an event says why the program ended", 180, lambda: any(
        reason == "Ended" and "init_process_group() first" in note for reason, note, _ in namespace.events(JOB)))
    container["command"] = right
    namespace.apply(job)


def a_node_stops(namespace):
    """The pods of the learner are on both nodes. The process that is left waits for the other one within PyTorch."""
    trains(namespace, 1, "on two nodes")
    now = wait("a learner of two pods", 60, whole(namespace, 1))
    check({pod["spec"]["nodeName"] for pod in now[0].values()} == set(NODES), "the learner is not on both nodes")
    kube.set_capacity(NODES[0], 6, GPU)
    with kube.node_stopped():
        replaced(namespace, now, 0, "after one of its nodes was lost")
        trains(namespace, 1, "without the node")


def finished(namespace, interpreter, folder):
    """The job ends, and its weights are those of the whole model."""
    budget = {"spec": {"training": {"tokenBudget": status(namespace, "syncer", "tokens") + 20000}}}
    namespace.kubectl("patch", "ddj", JOB, "--type=merge", "-p", json.dumps(budget))
    wait("it has succeeded", 90, lambda: namespace.phase(JOB) == "Succeeded")
    weights = kube.run(interpreter, "-c", f"import torch\nfor item in torch.load('{folder}/model.pt').items(): print(item[0], *item[1].shape)").stdout
    check("head.weight 256 96" in weights.splitlines(), f"weights: {weights}")


@contextlib.contextmanager
def documented_job():
    """Yields a namespace that has what the sample needs, the sample, its Python, and the folder for its weights."""
    if not kube.OWN_CLUSTER:
        raise Failed("needs nodes that it may give GPUs, and whose programs it may use")
    interpreter, folders = trainer.python()
    data, weights = STATE / "training-data", STATE / "weights"
    for folder in (data, weights):
        folder.mkdir(exist_ok=True)
        folder.chmod(0o777)
    (weights / "model.pt").unlink(missing_ok=True)
    (data / "text.txt").write_text(kube.real_text(4000), encoding="ascii")
    with Release.serving("torch"), Namespace("torch", text=False, all_nodes=True) as namespace, nodes_with_gpus(1), \
            trainer.volume(namespace, trainer.MACHINE, "/"), trainer.volume(namespace, "training-data", data), \
            trainer.volume(namespace, "weights", weights):
        job = sample(folders)
        users_image(job, interpreter)
        yield namespace, job, interpreter, weights


def the_documented_job_trains():
    with documented_job() as (namespace, job, interpreter, weights):
        corrected(namespace, job)
        a_node_stops(namespace)
        namespace.kubectl("scale", "ddj", JOB, "--replicas=2")
        trains(namespace, 2, "after a second one has joined")
        namespace.kubectl("scale", "ddj", JOB, "--replicas=1")
        wait("one learner", 90, whole(namespace, 1))
        suspend_and_resume(namespace)
        finished(namespace, interpreter, weights)


if __name__ == "__main__":
    kube.main(the_documented_job_trains)
