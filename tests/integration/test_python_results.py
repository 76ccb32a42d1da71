#!/usr/bin/env python3
"""A log and a best model of the main learner continue in its successor's pod, as on one machine."""
import os
import pathlib
import signal
import sys

from lib.ensemble import Ensemble, check, main, manifest, wait
from lib.pods import KEEPS_ARTIFACTS, pod_environment

PACKAGE = pathlib.Path(__file__).resolve().parents[2] / "worker" / "python"
SCRIPT = """
import contextlib, os, tempfile, time, torch, diloco
os.chdir(tempfile.mkdtemp())
for name in ("earlier", "draft"):
    open(name, "w").close()
model, me = torch.nn.Embedding(16, 4), os.environ["DILOCO_UID"]
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
learner, out = diloco.Learner(model, data=False, optimizer=optimizer), diloco.results_dir()
print("joined as main" if learner.is_main else "joined")
log, was_main, lines = (out / "metrics").open("a", buffering=1), False, 0
def step():
    with contextlib.suppress(diloco.Interrupted):
        return learner.step(tokens=1)
while step():
    print("stepped")
    if was_main := learner.is_main:
        lines += 1
        print(me, lines, file=log)
        print("wrote", lines)
        if not (out / "best").exists():
            (out / "best").write_text(me)
        if not (out / f"last-{me}").exists():
            for old in out.glob("last-*"):
                old.unlink()
            (out / f"last-{me}").touch()
    if os.path.exists(os.environ["TMPDIR"] + "/finish"):
        learner.finish()
    time.sleep(0.05)
if was_main and not learner.has_result:
    print("leaving")
    while not os.path.exists(os.environ["TMPDIR"] + "/leave"):
        time.sleep(0.05)
    print(me, "goodbye", file=log)
if learner.is_main:
    print(me, "final", file=log)
    for name in ("out/model.pt", ".cache/token", "out/learner-2/checkpoint-9/optimizer.pt"):
        os.makedirs(os.path.dirname(name), exist_ok=True)
        open(name, "w").write(me)
    os.rename("draft", "renamed")
"""


def test_the_next_main_learner_continues_the_results(build):
    document = manifest("unused", learners={"replicas": 3}, sync={"fragments": 1, "quorum": 1})
    document["spec"]["training"] = {"tokenBudget": 10**9}
    with Ensemble(build, document, text=False) as job:
        job.start_syncer(prefix=KEEPS_ARTIFACTS)
        stored = job.folder / "state-0/artifacts"
        for learner, name in enumerate("abc"):
            variables = {**pod_environment(job, learner), "TMPDIR": job.folder, "DILOCO_UID": name,
                         "PYTHONPATH": PACKAGE, "OMP_NUM_THREADS": 1,
                         "DILOCO_LIBRARY": job.bin.parent / "lib/libdiloco.so"}
            job.start(name, ["env", *(f"{key}={value}" for key, value in variables.items()),
                             job.bin.parent / "tools/diloco-agent", "supervise", sys.executable, "-uc", SCRIPT])
            wait(lambda name=name: "stepped" in job.log(name), 120, f"the start of {name}")
        check("joined as main" in job.log("a"), "the first learner of a job must not have to wait")

        job.signal("a", signal.SIGTERM)
        wait(lambda: "leaving" in job.log("a"), 60, "the notice")
        steps = job.log("b").count("stepped")
        wait(lambda: job.log("b").count("stepped") > steps + 60, 60, "training while the old main learner saves")
        check("wrote" not in job.log("b"), "it became the main learner before the last writes had arrived")
        (job.folder / "leave").touch()
        job.wait_exit("a", 60)
        wait(lambda: "b 1\n" in (stored / "results/metrics").read_text(), 90, "the lines of the second main learner")
        wait(lambda: [path.name for path in stored.glob("results/last-*")] == ["last-b"], 60, "its deletion")

        pod = job.processes["b"].pid  # Its node is lost.
        for child in pathlib.Path(f"/proc/{pod}/task/{pod}/children").read_text().split():
            for process in (*pathlib.Path(f"/proc/{child}/task/{child}/children").read_text().split(), child):
                os.kill(int(process), signal.SIGKILL)
        job.wait_exit("b", 60, None)
        kept = (stored / "results/metrics").read_text().splitlines()
        (job.folder / "finish").touch()  # The job ends before the lease does.
        job.wait_exit("c", 180)

        lines = (stored / "results/metrics").read_text().splitlines()
        first = [*(f"a {number + 1}" for number in range(job.log("a").count("wrote"))), "a goodbye", "b 1"]
        check(lines[:len(first)] == first and lines[:len(kept)] == kept and lines[-1] == "c final", lines)
        check((stored / "results/best").read_text() == "a", "the best one was replaced")
        check(not (stored / "results/last-a").exists(), "a deleted file has come back")
        saved = {str(path.relative_to(stored)) for path in stored.glob("results/workdir/**/*") if path.is_file()}
        check(saved == {"results/workdir/out/model.pt", "results/workdir/renamed"}, f"from the working folder: {saved}")
        check(not (stored / "replaced").exists(), f"files were set aside: {list(stored.glob('replaced/**/*'))}")


if __name__ == "__main__":
    main([test_the_next_main_learner_continues_the_results])
