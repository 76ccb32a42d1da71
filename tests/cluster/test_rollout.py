"""Gives running PyTorch learners new scripts, good and bad, at default settings. Other jobs keep being evicted."""
import os
import re
import shutil
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube, stock_image, trainer
from lib.kube import Namespace, Release, check, uid, wait
from lib.settings import STATE

NAMESPACE = "rollout"
IMAGE = "localhost/pytorch:stock"
EVICTED = {"evicted": False, "evicted-server-side": True}
SCRIPT = """
import argparse, os, pathlib, time
import torch
import diloco

torch.set_num_threads(1)
torch.manual_seed(0)
text = torch.tensor(list(pathlib.Path(argparse.__file__).read_bytes()))
loader = torch.utils.data.DataLoader(text.unfold(0, 17, 16), batch_size=4, shuffle=True)
model = torch.nn.Sequential(torch.nn.Embedding(256, 16), torch.nn.Linear(16, 256))
optimizer = torch.optim.AdamW(model.parameters(), lr=0.01)
ema = torch.optim.swa_utils.AveragedModel(model)
learner = diloco.Learner(model, data=loader, optimizer=optimizer, state={"ema": ema})
adam = max((int(state["step"]) for state in optimizer.state.values()), default=0)
print(f"version {VERSION}: Adam {adam}, average {int(ema.n_averaged)}", flush=True)
for epoch in learner.epochs(1):
    for batch in loader:
        loss = torch.nn.functional.cross_entropy(model(batch[:, :-1]).mT, batch[:, 1:])
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        ema.update_parameters(model)
        learner.step(tokens=batch[:, 1:].numel(), loss=loss)
        time.sleep(0.2)
        if VERSION == "fills" and ema.n_averaged > 30 and not os.path.exists("/tmp/large"):
            pathlib.Path("/tmp/large").write_bytes(bytes(200 << 20))
"""


def apply(namespace, name, first_line, replicas=3, server_side=True, most=16, **container):
    container = {"name": "learner", "image": IMAGE, "command": ["python3", "-c", first_line + SCRIPT],
                 "env": [{"name": "PYTHONPATH", "value": "/package"}],
                 "volumeMounts": [{"name": "package", "mountPath": "/package", "readOnly": True}],
                 "resources": {"requests": {"cpu": "20m"}}, **container}
    template = {"spec": {"containers": [container], "securityContext": {"runAsUser": 1000},
                         "volumes": [{"name": "package", "persistentVolumeClaim": {"claimName": "package"}}]}}
    job = kube.job(name)
    job["spec"] = {"training": {"tokenBudget": 10**8}, "syncer": job["spec"]["syncer"],
                   "learners": {"max": most, "pools": [{"name": "p", "replicas": replicas, "template": template}]}}
    namespace.apply(job, server_side=server_side)


def learners(namespace, name):
    return namespace.job(name).get("status", {}).get("learners", {})


def pods(namespace):
    return {uid(pod) for pod in namespace.running("mine").values()}


def is_whole(namespace):
    status = learners(namespace, "mine")
    return status.get("connected") == 3 and status["outdated"] == 0


def roll_out(namespace):
    apply(namespace, "mine", "VERSION = 1")
    wait("three learners train", 180, lambda: is_whole(namespace) and namespace.page("mine")["step"] > 50)
    old, steps = pods(namespace), min(learner["step"] for learner in namespace.page("mine")["learners"])
    apply(namespace, "mine", "VERSION = 2")
    samples = []

    def is_done():
        page = namespace.page("mine")
        samples.append((sum(learner["state"] == "connected" for learner in page["learners"]), page["round"]))
        return not pods(namespace) & old and samples[-1][0] == 3 and is_whole(namespace)

    wait("the status counts outdated learners", 30, lambda: learners(namespace, "mine")["outdated"] >= 2)
    wait("all learners are replaced", 300, is_done, every=1)
    connected, rounds = zip(*samples, strict=True)
    check(min(connected) >= 2, f"connected learners: {connected}")
    check(all(a < b for a, b in zip(rounds, rounds[15:], strict=False)), f"rounds stood still: {rounds}")
    for pod in namespace.running("mine").values():
        found = wait("the new script reports its state", 60, lambda name=pod["metadata"]["name"]: re.search(
            r"version 2: Adam (\d+), average (\d+)", namespace.kubectl("logs", name).stdout))
        print(f"{found[0]}; the edit came at step {steps}")
        check(min(map(int, found.groups())) > steps, "the state was not taken over")
    share = float(namespace.job("mine")["status"]["syncer"]["mergedShare"])
    print(f"merged share {share}, rounds {rounds[0]} to {rounds[-1]}")
    check(share >= 0.99, f"only {share} of the work was merged")


def halt_and_revert(namespace):
    good = pods(namespace)
    apply(namespace, "mine", "import flash_atn")

    def is_halted():
        _, reason, message = namespace.condition("mine", "Degraded")
        return reason == "RolloutHalted" and "flash_atn" in message and learners(namespace, "mine")["restarts"] >= 2

    wait("the rollout halts, and says why", 180, is_halted)
    victim = next(pod for pod in namespace.running("mine").values() if uid(pod) in good)
    namespace.kubectl("delete", "pod", victim["metadata"]["name"])
    wait("a deleted learner returns with the proven template", 120,
         lambda: learners(namespace, "mine")["connected"] >= 2 and uid(victim) not in pods(namespace))
    print(namespace.kubectl("get", "ddj", "mine", "-o", "wide").stdout)
    apply(namespace, "mine", "VERSION = 2")
    wait("reverting repairs it", 120,
         lambda: is_whole(namespace) and namespace.condition("mine", "Degraded")[0] == "False")
    check(len(pods(namespace) & good) == 1, "the broken script and the deletion did not cost one learner each")


def replace_the_only_learner(namespace):
    """There is no room for a successor, so the state has to go through the syncer."""
    def reported():
        pods = [pod["metadata"]["name"] for pod in namespace.running("only").values()]
        logs = "".join(namespace.kubectl("logs", pod, ok=False).stdout for pod in pods)
        return re.search(r"version 2: Adam (\d+), average (\d+)", logs)

    apply(namespace, "only", "VERSION = 1", 1, most=1)
    wait("it trains", 180, lambda: learners(namespace, "only").get("connected") and namespace.page("only")["step"] > 10)
    apply(namespace, "only", "VERSION = 2", 1, most=1)
    found = wait("the new script reports its state", 180, reported)
    check(int(found[1]) == int(found[2]) > 10, found[0])
    check("OptimizerStateLost" not in [reason for reason, *_ in namespace.events("only")], "a loss was reported")
    namespace.kubectl("delete", "ddj", "only")


def check_evictions(namespace, name):
    def is_reported():
        degraded = namespace.condition(name, "Degraded")
        return degraded[1] == "RepeatedFailures" and "ephemeral local storage" in degraded[2]

    wait("Degraded quotes the kubelet while the learner runs again", 300, is_reported)
    status = learners(namespace, name)
    print(namespace.condition(name, "Degraded"), status)
    check(status["restarts"] >= 2 and "Evicted" in status["lastEnd"], f"the status says {status}")


def scripts_are_rolled_out_and_evictions_reported():
    stock_image.make(IMAGE)
    package = STATE / "rollout"  # The package in the test images needs a sanitizer's runtime.
    shutil.unpack_archive(trainer.build_wheel(package), package, "zip")
    with (Release.serving(NAMESPACE), Namespace(NAMESPACE, text=False) as namespace,
          trainer.volume(namespace, "package", package)):
        # The kubelet takes minutes to notice a full disk, so these jobs run meanwhile.
        for name, server_side in EVICTED.items():
            limits = {"ephemeral-storage": "100Mi"}
            apply(namespace, name, "VERSION = 'fills'", 1, server_side, resources={"limits": limits})
        roll_out(namespace)
        halt_and_revert(namespace)
        namespace.kubectl("delete", "ddj", "mine")
        replace_the_only_learner(namespace)
        for name in EVICTED:
            check_evictions(namespace, name)


if __name__ == "__main__":
    kube.main(scripts_are_rolled_out_and_evictions_reported)
