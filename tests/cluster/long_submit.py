#!/usr/bin/env python3
"""The README's way from a script to a model: `make push`, `helm install` and `diloco submit`, with a real registry that
needs a login. The learners' image has PyTorch and nothing of ours."""

import array
import contextlib
import functools
import itertools
import json
import math
import os
import re
import shlex
import signal
import statistics
import subprocess
import sys
import tempfile
import textwrap
import time
from pathlib import Path

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube, registry, stock_image, trainer
from lib.kube import Namespace, check, kubectl, wait
from lib.settings import ROOT, STATE
from patience import stretched

README = (ROOT / "README.md").read_text(encoding="utf-8")
BUILD = Path(sys.argv[sys.argv.index("--build") + 1] if "--build" in sys.argv else ROOT / "build/release").resolve()
JOB = textwrap.dedent(re.search(r"^    apiVersion:.*\n(?:    .*\n)+", README, re.M)[0])
LOOP = re.search(r"^```python\n([^`]+)```", README, re.M)[1]
# What the README leaves to the reader: a bigram model of English, paced so that a learner can be deleted on the way.
MODEL = """
import pathlib, time, types
import torch

class Bigram(torch.nn.Embedding):
    def forward(self, batch):
        time.sleep(0.07)
        logits = super().forward(batch[:, :-1])
        loss = torch.nn.functional.cross_entropy(logits.flatten(0, 1), batch[:, 1:].flatten())
        return types.SimpleNamespace(loss=loss)

torch.set_num_threads(1)
torch.manual_seed(1)
model = Bigram(128, 128)
optimizer = torch.optim.AdamW(model.parameters(), lr=0.05)
text = torch.tensor(list(pathlib.Path("text.txt").read_bytes()))
loader = torch.utils.data.DataLoader(list(text.unfold(0, 129, 129)), batch_size=16, shuffle=True)
"""
LARGE_MODEL = """
import types
import torch

class Table(torch.nn.Embedding):
    def forward(self, batch):
        return types.SimpleNamespace(loss=(super().forward(batch) - 1).square().sum(-1).mean())

torch.set_num_threads(1)
model = Table(100_000, 1000, sparse=True, _weight=torch.zeros(100_000, 1000))
optimizer = torch.optim.SGD(model.parameters(), lr=1)
loader = torch.utils.data.DataLoader(list(torch.arange(16).repeat(4096, 8)), batch_size=16)
"""
ARGUMENTS = ["two words", "it's", '"quoted"', "$(DILOCO_JOB)", "$$(HOME)", "$(date)", "`id`", "", "--", "a\nb", "é"]


def printed(start):
    return shlex.split(re.search(rf"^    ({start} .*)", README, re.M)[1], comments=True)


def environment(**more):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("MAKE", "MFLAGS", "IMAGE_"))}
    return {**inherited, "PATH": f"{BUILD}/bin:/usr/bin:{os.environ['PATH']}", **more}


def push_from_here(command, login):
    return subprocess.check_output(command, cwd=ROOT, env=environment(**login), text=True)


@contextlib.contextmanager
def installed(server, run_push):
    """Runs the README's first two commands. Only the registry's address differs, and its login is added."""
    push, install = (
        [word.replace("registry.example.com", server.host) for word in printed(start)]
        for start in ("make push", "helm install")
    )
    said = run_push(push, server.environment)
    check(shlex.join(install) in said, f"make push does not print the README's command: {said}")
    install = shlex.split(re.search(r"helm install .*", said)[0])  # With one architecture, it has a node selector too.
    with Namespace("diloco-system", text=False) as system:
        system.apply(server.pull_secret)
        try:
            kube.helm(*install[1:], "--set", "imagePullSecrets={login}", "--wait", timeout=300)
            yield
        finally:
            kube.helm("uninstall", "diloco", "-n", system.name, "--ignore-not-found")
            kubectl("delete", "crd", kube.KIND, "--ignore-not-found")


class User:
    """A working folder, and a kubeconfig whose namespace is the user's own."""

    def __init__(self, namespace, folder):
        self.namespace, self.folder, self.processes = namespace, folder / "project", []
        self.folder.mkdir()
        config = json.loads(kubectl("config", "view", "--flatten", "--minify", "-o", "json").stdout)
        config["contexts"][0]["context"]["namespace"] = namespace.name
        (folder / "kubeconfig").write_text(json.dumps(config))
        self.environment = environment(KUBECONFIG=str(folder / "kubeconfig"))
        self.write({"job.yaml": JOB, "train.py": MODEL + LOOP, "text.txt": kube.real_text(1000)})

    def write(self, files):
        for name, text in files.items():
            (self.folder / name).write_text(text, encoding="utf-8")

    def start(self, *command, **variables):
        path = self.folder.parent / f"output-{len(self.processes)}"
        with path.open("w") as output:
            process = subprocess.Popen(
                command,
                cwd=self.folder,
                env={**self.environment, **variables},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
            )
        process.output = lambda: path.read_text(encoding="utf-8")
        self.processes.append(process)
        return process

    def tokens(self, job):
        return self.namespace.page(job)["tokens"]


def exits(process, code, seconds=300):
    check(process.wait(stretched(seconds)) == code, f"{process.args}: exit status {process.returncode}, not {code}")
    return process.output()


@contextlib.contextmanager
def user(server, name):
    with Namespace(name, text=False) as namespace, tempfile.TemporaryDirectory(prefix="diloco-submit-") as folder:
        namespace.apply(server.pull_secret)
        made = User(namespace, Path(folder))
        try:
            yield made
        finally:
            for process in made.processes:
                process.kill()
                process.wait()
                print(f"--- {process.args}\n{process.output()[-3000:]}", flush=True)


def weights(folder, count):
    """Returns the shape of the exported matrix, and its first rows."""
    with (folder / "final/model.safetensors").open("rb") as file:
        entry = json.loads(file.read(int.from_bytes(file.read(8), "little")))["weight"]
        file.seek(entry["data_offsets"][0], os.SEEK_CUR)
        return entry["shape"], [array.array("f", file.read(4 * entry["shape"][1])) for _ in range(count)]


def validation_loss(folder):
    text, logits = kube.real_text(1200).encode()[-100_000:], weights(folder, 128)[1]
    norms = [math.log(sum(map(math.exp, row))) for row in logits]
    return statistics.fmean(norms[before] - logits[before][after] for before, after in itertools.pairwise(text))


def the_model_matches_a_local_run(server):
    with user(server, "submit-readme") as me:
        exits(me.start(*printed("diloco run"), PYTHONPATH=str(ROOT / "worker/python")), 0)
        submit, job = me.start(*printed("diloco submit")), "mine-2"  # The local run is mine-1.
        wait("both learners train", 180, lambda: me.tokens(job) > 100_000 and me.namespace.page(job)["connected"] == 2)
        logs = me.start("diloco", "logs", f"ddj/{job}", "--learner", "1")
        wait("diloco logs finds the pod", 60, lambda: f"pod {job}-learner-1-1:" in logs.output())
        me.namespace.kubectl("delete", "pod", f"{job}-learner-1-1", "--wait=false")
        exits(submit, 0)
        check(f"pod {job}-learner-1-2:" in exits(logs, 0), "diloco logs did not follow the replacement")
        local, remote = (validation_loss(me.folder / "runs" / name) for name in ("mine-1", job))
        print(f"validation loss: {local:.4f} locally, {remote:.4f} on the cluster", flush=True)
        saved = exits(me.start("diloco", "logs", f"ddj/{job}", "--learner", "1"), 0)
        check(saved == (me.folder / f"runs/{job}/logs/learner-1.log").read_text() != "", "the output was not kept")
        check(local < 3 and abs(remote / local - 1) < 0.02, "the losses differ")
        check(
            len(me.namespace.list("configmaps", "app.kubernetes.io/component=code")) > 1, "the code fits into one part"
        )
        me.namespace.kubectl("delete", "ddj", job)
        wait(
            "the code is deleted with the job",
            120,
            lambda: not me.namespace.list("configmaps", "app.kubernetes.io/component=code"),
        )


def a_script_fails_and_is_edited(server):
    data = STATE / "submit-data"
    data.mkdir(exist_ok=True)
    (data / "note").write_text("from the claim")
    with user(server, "submit-edit") as me, trainer.volume(me.namespace, "corpus", data):
        options = ["--data", "corpus", "--env-from", "keys"]
        command = ["diloco", "submit", "job.yaml", *options, "--", "python3", "train.py", *ARGUMENTS]
        check("no Secret keys" in exits(me.start(*command), 2), "a missing Secret is not named")
        check(
            not me.namespace.list(kube.KIND) and not (me.folder / "runs").exists(),
            "a refused submission left something",
        )
        me.namespace.kubectl("create", "secret", "generic", "keys", "--from-literal=KEY=from the Secret")
        me.write({"train.py": "def load():\n    return 1 / 0\nload()\n"})
        submit = me.start(*command)
        wait(
            "the traceback",
            180,
            lambda: re.search(r"(?s)Traceback.*line 2, in load.*ZeroDivisionError", submit.output()),
        )
        submit.send_signal(signal.SIGINT)
        check("diloco top ddj/mine-1" in exits(submit, 5) and me.namespace.job("mine-1"), "Ctrl-C did not detach")
        me.namespace.kubectl("delete", "ddj", "mine-1", "--cascade=foreground")

        me.write({"train.py": "import sys\nprint('usage: wrong', file=sys.stderr)\nsys.exit(2)\n"})
        check(re.search("Failed: .*usage: wrong", exits(me.start(*command), 1)), "a failed job does not say why")

        report = (
            "import json, os, sys\nprint(json.dumps([sys.argv[1:], os.environ['KEY'], open('/data/note').read()]))\n"
        )
        me.write({"train.py": report + MODEL + LOOP})
        started = time.monotonic()
        me.start(*command)
        wait("the first step", 180, lambda: me.tokens("mine-3") > 0, every=0.2)
        seconds = time.monotonic() - started
        print(f"first step {seconds:.1f} s after submitting, at a load of {os.getloadavg()[0]:.1f}", flush=True)
        check(seconds < 30 or os.environ.get("ENFORCE_TARGETS") != "1", "the target is 30 s")
        wait("learner 0 runs", 60, lambda: 0 in me.namespace.running("mine-3"))
        logs = me.start("diloco", "logs", "ddj/mine-3")
        expected = json.dumps([ARGUMENTS, "from the Secret", "from the claim"])
        wait("arguments, Secret and data arrive unchanged", 60, lambda: expected in logs.output().splitlines())


def a_script_that_never_joins_fails(server):
    with user(server, "submit-absent") as me:
        me.write({"train.py": 'print("trained one epoch")'})
        said = exits(me.start(*printed("diloco submit")), 1)
        check(re.search("Failed: .*diloco.Learner", said) and "trained one epoch" in said, "the cause is not named")
        saved = (me.folder / "runs/mine-1/logs/learner-0.log").read_text()
        check(saved == "trained one epoch\n", f"the script did not run once, with its output kept: {saved}")


def the_notice_passes_a_wrapper(server):
    """The image has no shell. Like one, this wrapper does not pass SIGTERM on."""
    with user(server, "submit-wrapper") as me:
        me.write(
            {
                "job.yaml": JOB.replace("replicas: 2", "replicas: 1"),
                "train.py": MODEL + LOOP + "print('left in order')\n",
                "run.py": "import subprocess\nsubprocess.run(['python3', 'train.py'])\n",
            }
        )
        me.start("diloco", "submit", "job.yaml", "--", "python3", "run.py")
        wait("the first step", 180, lambda: me.tokens("mine-1") > 0)
        me.namespace.kubectl("delete", "pod", "mine-1-learner-0-1")
        saved = me.folder / "runs/mine-1/logs/learner-0.log"
        wait("the deleted pod's last line is saved", 30, lambda: "left in order" in saved.read_text())
        check("terminated" in me.namespace.kubectl("logs", "mine-1-syncer-0").stdout, "the learner said no goodbye")


def a_job_without_its_code_is_withdrawn(server):
    with user(server, "submit-quota") as me:
        me.namespace.kubectl("create", "quota", "none", "--hard=configmaps=0")
        check("quota" in exits(me.start(*printed("diloco submit")), 2), "the refusal is not shown")
        wait("the job is gone", 60, lambda: not me.namespace.list(kube.KIND))


def printed_manifests_train(server):
    """The model is large enough for sizing, so both shards restart before the first step."""
    with user(server, "submit-apply") as me:
        me.write(
            {"job.yaml": JOB + "  syncer: {shards: 2}\n", "train.py": LARGE_MODEL.replace("100_000", "4000") + LOOP}
        )
        manifests = subprocess.check_output(
            ["diloco", "submit", "job.yaml", "--dry-run", "--", "python3", "train.py"],
            cwd=me.folder,
            env=me.environment,
            text=True,
        )
        me.namespace.kubectl("apply", "-f", "-", text=manifests)
        wait("the job ends", 300, lambda: me.namespace.phase("mine") in ("Succeeded", "Failed"))
        check(me.namespace.phase("mine") == "Succeeded", "the job failed")
        annotations = me.namespace.get("statefulset", "mine-syncer")["metadata"]["annotations"]
        check(annotations.get("diloco.dev/sized-for") == "4000000", f"the syncers were not sized: {annotations}")


def syncers_size_themselves(server):
    with user(server, "submit-large") as me:
        me.namespace.apply(
            {
                "apiVersion": "v1",
                "kind": "LimitRange",
                "metadata": {"name": "defaults"},
                "spec": {
                    "limits": [
                        {
                            "type": "Container",
                            "default": {"memory": "256Mi", "cpu": "500m"},
                            "max": {"memory": "4Gi"},
                            "defaultRequest": {"memory": "64Mi", "cpu": "50m"},
                        }
                    ]
                },
            }
        )
        learner = {
            "name": "learner",
            "resources": {"limits": {"memory": "4Gi", "cpu": "1"}, "requests": {"cpu": "50m"}},
        }
        me.write(
            {
                "train.py": LARGE_MODEL + LOOP,
                "job.yaml": json.dumps(
                    {
                        "apiVersion": "diloco.dev/v1alpha1",
                        "kind": "DecoupledDiLoCoJob",
                        "metadata": {"name": "large"},
                        "spec": {
                            "training": {"tokenBudget": 2048 * 2 * 60},
                            "learners": {
                                "pools": [{"name": "p", "replicas": 2, "template": {"spec": {"containers": [learner]}}}]
                            },
                        },
                    }
                ),
            }
        )
        started, submit, seen = time.monotonic(), me.start(*printed("diloco submit")), {"resident": 0}

        def has_ended():
            for pod in me.namespace.list("pods", "diloco.dev/job=large-1"):
                if "OOMKilled" in json.dumps(pod["status"]):
                    raise AssertionError(f"{pod['metadata']['name']} ran out of memory")
                if pod["metadata"]["name"] == "large-1-syncer-0":
                    seen["resources"] = pod["spec"]["containers"][0]["resources"]
            with contextlib.suppress(kube.Failed):
                status = me.namespace.page("large-1")
                seen["resident"] = max(seen["resident"], status["residentBytes"])
                if status["tokens"] > 0:
                    seen.setdefault("seconds to the first step", round(time.monotonic() - started))
            return submit.poll() is not None

        wait("the job ends", 420, has_ended)
        print(f"the syncer of 100 M parameters: {seen}", flush=True)
        exits(submit, 0)
        check(seen["resources"]["limits"]["memory"] != "256Mi", "the syncer has the default limit")
        shape, rows = weights(me.folder / "runs/large-1", 16)
        mean = statistics.fmean(itertools.chain(*rows))
        check(shape == [100_000, 1000] and abs(mean - 1) < 0.3, f"shape {shape}, and trained rows of mean {mean}")


SCENARIOS = (
    the_model_matches_a_local_run,
    a_script_fails_and_is_edited,
    a_script_that_never_joins_fails,
    the_notice_passes_a_wrapper,
    a_job_without_its_code_is_withdrawn,
    printed_manifests_train,
    syncers_size_themselves,
)


def run_installed(scenarios, run_push):
    with registry.running() as server, installed(server, run_push):
        try:
            kube.main(*(functools.wraps(scenario)(functools.partial(scenario, server)) for scenario in scenarios))
        except SystemExit as end:  # Namespace would take it for a failure.
            return end.code


def main():
    check(kube.OWN_CLUSTER, "needs nodes that it can point to its registry")
    usage = kube.run(BUILD / "bin/diloco", "submit", "--help").stdout
    stock_image.make("docker.io/" + re.search(r"or (pytorch/pytorch:\S+)\)", usage)[1])
    return run_installed(SCENARIOS, push_from_here)


if __name__ == "__main__":
    sys.exit(main())
