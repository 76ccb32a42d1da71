"""One LoRA fine-tuning with the Trainer fails, is fixed, rolled back, stopped and finished, locally and on the cluster.

The script and the assertions are the same for both, and each step is one command. Sync settings are the defaults."""
import contextlib
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import current_stack, kube
from lib.kube import Release, check, wait
from lib.settings import ROOT
from patience import stretched

DILOCO = current_stack.RELEASE / "bin" / "diloco"
BUDGET = 100_000
# The script trains slowly until the file "hurry" exists. Once "fail" does, it fails in every start.
PROBE = '''
import sys, time, traceback, transformers
SIGNS = pathlib.Path(sys.argv[2]).parent
sys.excepthook = lambda *error: (traceback.print_exception(*error), sys.exit(2))  # This spares six more starts.


class Probe(transformers.TrainerCallback):
    optimizer = None

    def note(self, when):
        states = list(self.optimizer.state.values())
        adam = [max((int(one["step"]) for one in states), default=0),
                sum(one["exp_avg_sq"].double().sum().item() for one in states)]
        with (diloco.results_dir() / "adam.jsonl").open("a") as file:
            print(json.dumps([when, *adam]), file=file)

    def on_step_begin(self, args, state, control, optimizer, **_):
        if self.optimizer is None:
            self.optimizer = optimizer
            self.note("begin")
        time.sleep(0 if (SIGNS / "hurry").exists() else 0.4)
        if (SIGNS / "fail").exists():
            raise KeyError("labels")

    def train(self, trainer):
        try:
            trainer.train()
        except diloco.Interrupted:
            self.note("end")
            raise
        self.note("end")


probe = Probe()


def main('''
OPEN = """
import peft, sys, torch, transformers
model = peft.AutoPeftModelForCausalLM.from_pretrained("weights")
tokens = transformers.AutoTokenizer.from_pretrained("weights")(open(sys.argv[1]).read())["input_ids"]
batch = torch.tensor(tokens[:16 * 64]).view(16, 64)
print(model(input_ids=batch, labels=batch).loss.item())
with model.disable_adapter():
    print(model(input_ids=batch, labels=batch).loss.item())
"""


class Backend(contextlib.ExitStack):
    def __init__(self, stack):
        super().__init__()
        self.stack, self.attached = stack, None
        self.folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory()), "project")
        self.folder.mkdir()
        self.output = self.folder.parent / "output"
        self.callback(lambda: print(self.output.read_text()[-12000:]))
        self.environment = {**os.environ, **stack.variables, "PYTHONPATH": str(ROOT / "worker/python"),
                            "PATH": f"{stack.python.parent}:{os.environ['PATH']}"}

    def write_job(self, budget):
        job = kube.job("lora")
        job["spec"] = {"training": {"tokenBudget": budget}, "learners": {"replicas": 1, **self.pools},
                       "syncer": job["spec"]["syncer"]}
        (self.folder / "job.yaml").write_text(json.dumps(job))

    def launch(self, *arguments):
        with self.output.open("a") as out:
            self.attached = subprocess.Popen([DILOCO, self.verb, *self.place, *arguments], cwd=self.folder, stdout=out,
                                             stderr=out, stdin=subprocess.DEVNULL, env=self.environment)
        self.callback(self.attached.kill)

    def call(self, command, *arguments, ok=True):
        done = subprocess.run([DILOCO, command, self.job, *self.place, *arguments], cwd=self.folder, text=True,
                              capture_output=True, timeout=stretched(180), check=False)
        check(done.returncode == 0 or not ok, f"{command}: {done.stderr}")
        return done.stdout

    def await_exit(self, code):
        wait("the command ends", 300, lambda: self.attached.poll() is not None)
        check(self.attached.returncode == code, f"exit status {self.attached.returncode}")

    def await_training(self):
        """Returns the job's tokens when its new learner was first seen."""
        def tokens():
            check(self.attached is None or self.attached.poll() is None, "the command has ended")
            status = json.loads(self.call("status", "--json", ok=False) or "{}")
            return status.get("connected") == 1 and status["phase"] in ("Warmup", "Training") and status["tokens"]

        first = wait("a learner trains", 300, tokens, every=1)
        wait("it has taken some steps", 120, lambda: tokens() > first + 2000, every=1)
        return first


class Local(Backend):
    verb, job, name, place, pools = "run", "runs/lora-1", "runs/lora-1", (), {}

    def detach(self):
        """`diloco run` stays in the background."""

    def await_failure(self):
        self.await_exit(2)

    def release(self):
        """A local run is stopped before it is rolled back."""
        self.call("stop")
        self.await_exit(5)


class Cluster(Backend):
    verb, job, name, place = "submit", "ddj/lora-1", "lora-1", ("-n", "backends")

    def __enter__(self):
        self.enter_context(Release.serving("backends", **current_stack.CHART_VALUES))
        self.namespace = self.enter_context(current_stack.namespace("backends"))
        self.pools = {"pools": [{"name": "p", "template": current_stack.add_to({}, self.stack)}]}
        return self

    def detach(self):
        wait("submit has attached", 120, lambda: "Ctrl-C detaches" in self.output.read_text())
        wait("it shows the job", 120, lambda: self.namespace.phase(self.name) == "Running")
        self.attached.send_signal(signal.SIGINT)
        self.await_exit(5)
        self.attached = None

    release = detach

    def await_failure(self):
        wait("the job fails", 180, lambda: self.namespace.phase(self.name) == "Failed")
        wait("its pods are gone", 120, lambda: not self.namespace.learners(self.name, living=False))


def go_through(me, data):
    script = (ROOT / "docs/examples/lora_trainer.py").read_text().replace("trainer.train()", "probe.train(trainer)")
    script = script.replace("\ndef main(", PROBE).replace("callbacks=[job]", "callbacks=[job, probe]")
    (me.folder / "train.py").write_text(script)
    me.write_job(BUDGET)
    me.launch("job.yaml", "--", "python3", "train.py", data / "model", data / "notes.txt")
    me.detach()
    me.await_training()
    me.call("checkpoint", "--name", "early")
    (data / "fail").touch()
    me.await_failure()
    log = me.call("logs")
    check(re.search(r"(?s)train.py\", line \d+, in on_step_begin.*KeyError: 'labels'", log), log)

    (me.folder / "train.py").write_text(script.replace('raise KeyError("labels")', "pass"))
    me.launch("--resume", me.name)
    me.await_training()
    me.release()
    me.launch("--resume", me.name, "--checkpoint", "early")
    wait("the rollback", 300, lambda: "rolled back" in me.output.read_text())
    me.await_training()
    me.call("stop")
    me.await_exit(5)

    (data / "hurry").touch()
    me.write_job(BUDGET + 10_000)
    me.launch("--resume", me.name, "job.yaml")
    me.await_exit(0)
    me.call("export", "--out", "weights")
    for folder in (me.folder / "weights", me.folder / "runs/lora-1/final"):
        check(json.loads((folder / "lineage.json").read_text())["tokens"] >= BUDGET + 10_000, "the budget was not used")
        files = [*folder.glob("artifacts/replaced/*/adam.jsonl"), folder / "artifacts/results/adam.jsonl"]
        check(len(files) == 2, f"the rollback did not set the notes of the abandoned training aside: {files}")
        notes = [json.loads(line) for file in files for line in file.read_text().splitlines()]
        print(notes)
        check([when for when, *_ in notes] == ["begin", *["begin", "end"] * 3], "a start's results are missing")
        rolled_back, stopped, resumed, finished = (adam for _, *adam in notes[3:])
        check(rolled_back == [0, 0] < stopped == resumed < finished, "Adam's state is wrong")
    reported = json.loads((me.folder / "weights/artifacts/results/eval.json").read_text())["loss"]
    loss, before = map(float, subprocess.check_output([me.stack.python, "-c", OPEN, data / "notes.txt"], cwd=me.folder,
                                                      env=me.environment, timeout=stretched(300)).split())
    print(f"validation loss {before} without the adapter, {loss} with it, {reported} in the script")
    check(abs(loss - reported) < 1e-3 and loss < 0.95 * before, "the adapter is not the trained one")


def one_scenario_runs_on_both_backends():
    stack = current_stack.prepare("backends")
    for backend in (Cluster, Local):
        for sign in ("fail", "hurry"):
            (stack.data / sign).unlink(missing_ok=True)
        with backend(stack) as me:
            go_through(me, stack.data)


if __name__ == "__main__":
    if not kube.OWN_CLUSTER:
        sys.exit("this scenario needs the test cluster on this machine, for its PyTorch")
    kube.main(one_scenario_runs_on_both_backends)
