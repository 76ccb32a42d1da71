"""`diloco chaos ddj/JOB` on a cluster: learners' pods are deleted again and again for a minute. The report says how
soon each learner worked again; somebody trains all the time, and the job goes on afterwards. Then `diloco ban` takes
one learner out for good."""
import json
import os
import pathlib
import re
import sys
import tempfile

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube  # noqa: E402
from lib.kube import Namespace, Release, check, uid, wait  # noqa: E402
from lib.settings import ROOT  # noqa: E402

JOB, LEARNERS = "rough", 4
KILLS = ["--mtbi", "10s", "--for", "1min", "--seed", "3", "--kinds", "kill"]


def disturb(namespace, build):
    """Runs the command as a user does. Returns what it said, and its figures by name."""
    with tempfile.TemporaryDirectory(prefix="diloco-chaos-") as folder:
        results = pathlib.Path(folder) / "results.json"
        said = kube.run(build / "bin" / "diloco", "chaos", f"ddj/{JOB}", "--yes", "-n", namespace.name, *KILLS, "--results", results,
                        timeout=400).stdout
        return said, {entry["name"]: entry["value"] for entry in json.loads(results.read_text(encoding="utf-8"))}


def banned(namespace, release, build, learner):
    """It is out, also after another operator has started it anew with a token of its own. The others do not notice."""
    others = {key: uid(pod) for key, pod in namespace.learners(JOB).items() if key != learner}

    def refused():
        """Pods of the learner whose end the job's events explain."""
        notes = [note for _, note, _ in namespace.events(JOB) if f"the token of learner {learner} was banned" in note]
        return {note.split(" ")[0] for note in notes}

    def is_out():
        status, reason, message = namespace.condition(JOB, "Degraded")
        return (status, reason) == ("True", "LearnersGivenUp") and f"learner {learner} (Refused)" in message and learner not in namespace.learners(JOB)
    said = kube.run(build / "bin" / "diloco", "ban", f"ddj/{JOB}", learner, "-n", namespace.name).stdout
    check(said == f"{learner} is banned\n", said)
    wait("the banned learner is gone, and the job says so", 60, lambda: is_out() and refused())
    seen = kube.run(build / "bin" / "diloco", "status", f"ddj/{JOB}", "-n", namespace.name).stdout
    check(re.search(rf"^ +{learner}  banned ", seen, re.M), f"diloco status: {seen}")
    before, holder = refused(), release.holder()
    for pod in release.pods():
        kube.kubectl("-n", release.namespace, "delete", "pod", pod["metadata"]["name"], "--grace-period=1", "--wait=false")
    wait("another operator leads", 90, lambda: release.holder() not in ("", holder))
    # The new operator remembers that it gave up on the learner. An edited template makes it try again.
    edit = [{"op": "add", "path": "/spec/learners/pools/0/template/metadata", "value": {"labels": {"edited": "yes"}}},
            {"op": "add", "path": "/spec/learners/updateStrategy", "value": "OnDelete"}]
    namespace.kubectl("patch", "ddj", JOB, "--type=json", "-p", json.dumps(edit))
    wait("its successor is refused as well", 90, lambda: refused() - before and is_out())
    now = {key: uid(pod) for key, pod in namespace.learners(JOB).items()}
    check(now == others, f"learners {others} became {now}")


def learners_die_and_the_job_does_not():
    build = pathlib.Path(sys.argv[sys.argv.index("--build") + 1] if "--build" in sys.argv else ROOT / "build" / "release")
    with Release.serving("chaos") as release, Namespace("chaos") as namespace:
        pools = [{"name": "steady", "replicas": LEARNERS, "template": kube.pod_template(cpu="150m")}]
        namespace.apply(kube.job(JOB, replicas=LEARNERS, pools=pools, training={"tokenBudget": 10**9}, sync={"heartbeatSeconds": 0.25}))

        def status():
            return (namespace.job(JOB).get("status") or {})

        def all_train():
            return status().get("learners", {}).get("connected") == LEARNERS and status().get("syncer", {}).get("round", 0) > 3
        wait("all learners train", 150, all_train)
        said, figures = disturb(namespace, build)
        print(said)
        kills, back = said.count("is deleted on purpose"), [float(seconds) for seconds in re.findall(r"works again, ([\d.]+) s", said)]
        check(kills >= 3 and len(back) == kills, "not every learner that was killed came back")
        check(0 < figures["goodput"] <= 1, f"goodput: {figures}")
        check(0 < figures["longest_still"] < max(back), f"nobody trained while a learner was away: {figures}")
        check(figures["val_loss"] > 0, f"no validation loss: {figures}")
        notes = [note for reason, note, _ in namespace.events(JOB) if reason == "Chaos"]
        check(notes, "the job's events do not say that it was disturbed on purpose")
        wait("all learners train again", 90, all_train)
        banned(namespace, release, build, 1)
        before = status()["syncer"]["round"]
        wait("the job goes on", 60, lambda: status()["syncer"]["round"] > before)


if __name__ == "__main__":
    kube.main(learners_die_and_the_job_does_not)
