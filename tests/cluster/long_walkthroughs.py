"""Follows docs/walkthroughs with emulated GPUs and node labels. tests/compat/test_helm_upgrade.py has the upgrade.

The manifests only gain this machine's PyTorch, requests and processes that fit two cores, and the local S3 server's
endpoint and keys. The spot pages' scripts get smaller batches. The commands that set up a cloud are not run."""
import contextlib
import functools
import json
import re
import shutil
import subprocess
import sys
import textwrap

from lib import current_stack, kube, trainer
from lib.kube import Release, check, wait
from lib.settings import NODES, ROOT
from lib.walkthrough import Page
from patience import stretched
from test_sites import assign_address
from test_storage import KEYS, s3_server

sys.path.append(str(ROOT / "tests"))
import hub_timeout  # noqa: F401  (The download's process inherits the limit.)

GPU, CAPACITY = "nvidia.com/gpu", "karpenter.sh/capacity-type"
GPUS_PER_NODE = 2
SMALL = {"requests": {"cpu": "20m", "memory": "256Mi"}}
UNTRAINED = 5.5  # The loss of a uniform guess among 256 bytes.
REAL_MODEL = "HuggingFaceTB/SmolLM2-135M"
LENGTH = 64
ACCOUNTS = ("custom-columns=POD:.metadata.name,ACCOUNT:.spec.serviceAccountName,"
            'KEY:.spec.containers[0].env[?(@.name=="AWS_ACCESS_KEY_ID")].value')
DOWNLOAD = """
import sys, huggingface_hub
huggingface_hub.snapshot_download(sys.argv[1], cache_dir=sys.argv[2], allow_patterns=["*.json", "*.safetensors"])
"""
LOSSES_OF_MODELS = """
import sys, torch, transformers
tokens = transformers.AutoTokenizer.from_pretrained(sys.argv[3])(open(sys.argv[1]).read()[-20000:])["input_ids"]
batch = torch.tensor(tokens[:16 * 64]).view(16, 64)
models = (transformers.AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32) for name in sys.argv[2:])
with torch.no_grad():
    print(*(model(input_ids=batch, labels=batch).loss.item() for model in models))
"""
LOSS_OF_ADAPTER = """
import sys, torch, transformers
tokens = transformers.AutoTokenizer.from_pretrained("runs/lora-1/final")(open(sys.argv[1]).read())["input_ids"]
batch = torch.tensor(tokens[:16 * 64]).view(16, 64)
print(model(input_ids=batch, labels=batch).loss.item())
with model.disable_adapter():
    print(model(input_ids=batch, labels=batch).loss.item())
"""
LOSS_OF_EXPORT = """
import sys, safetensors.torch, torch, text, train
model, data = train.Model(), text.Text(sys.argv[1], validation=True)
model.load_state_dict(safetensors.torch.load_file(sys.argv[2] + "/model.safetensors"))
batch = torch.stack([data[i] for i in range(len(data))])
print(torch.nn.functional.cross_entropy(model(batch[:, :-1]).flatten(0, 1), batch[:, 1:].flatten()).item())
"""


@functools.cache
def stack():
    return current_stack.prepare("walkthroughs")


@contextlib.contextmanager
def gpu_nodes():
    with contextlib.ExitStack() as undo:
        for node, capacity in zip(NODES, ("on-demand", "spot"), strict=True):
            kube.kubectl("label", "node", node, f"{CAPACITY}={capacity}")
            undo.callback(kube.kubectl, "label", "node", node, f"{CAPACITY}-")
            undo.callback(kube.kubectl, "uncordon", node)
            kube.set_capacity(node, GPUS_PER_NODE, GPU)
            undo.callback(kube.set_capacity, node, None, GPU)
        yield


@contextlib.contextmanager
def with_corpus(name):
    with current_stack.namespace(name, all_nodes=True) as namespace, trainer.volume(namespace, "corpus", stack().data):
        yield namespace


def as_json(manifest, **changes):
    return json.loads(kube.kubectl("patch", "--local", "-f", "-", "--type=merge", "-p", json.dumps(changes),
                                   "-o", "json", text=manifest).stdout)


def save_manifest(page, name="job.yaml", index=0, variables=None, **changes):
    job = as_json(page.blocks("yaml")[index], spec=changes)
    variables = {"PET_NPROC_PER_NODE": "1", "PIP_NO_INDEX": "1", **(variables or {})}
    learners = job["spec"]["learners"]
    for pool in learners.setdefault("pools", [{"name": "default", "replicas": learners.get("replicas")}]):
        container = current_stack.add_to(pool.setdefault("template", {}), stack())["spec"]["containers"][0]
        container.setdefault("resources", {}).update(SMALL)
        container["env"] += [{"name": key, "value": value} for key, value in variables.items()]
    syncer = job["spec"].setdefault("syncer", {}).setdefault("template", {}).setdefault("spec", {})
    syncer.setdefault("containers", [{"name": "syncer"}])[0]["resources"] = {"requests": {"cpu": "10m"}}
    (page.folder / name).write_text(json.dumps(job))


def copy_example(page):
    shutil.copy(ROOT / "docs/examples/train.py", page.folder)
    (page.folder / "text.py").write_text((ROOT / "docs/examples/text.py").read_text() + trainer.SLOW_DATA)


def python(page, program, *arguments, **variables):
    variables = page.environment | stack().variables | {"PYTHONPATH": str(ROOT / "worker/python")} | variables
    printed = subprocess.check_output([stack().python, "-c", program, stack().data / "notes.txt", *arguments],
                                      cwd=page.folder, env=variables, text=True, timeout=stretched(300))
    print(printed, flush=True)
    return printed


def losses(page, program, *arguments):
    return [float(word) for word in python(page, program, *arguments).split()]


def training(learners):
    return rf"learners {learners}/{learners} .* loss \d.* merged \d"


def scavenge():
    def status():
        return team.get("ddj", "first").get("status", {})

    def await_training(learners):
        wait(f"{learners} learners", 300, lambda: status().get("learners", {}).get("connected") == learners)
        step = status()["syncer"]["step"]
        wait("further steps", 120, lambda: status()["syncer"]["step"] > step)

    stack()  # It has the image that this chart names.
    with current_stack.namespace("first", all_nodes=True) as team, Page("scavenge", team) as page:
        page.callback(kube.kubectl, "uncordon", NODES[1])  # For the other walkthroughs, if this one fails.
        check((ROOT / "crds/samples/scavenging.yaml").read_text().endswith(page.blocks("yaml")[0]), "not the sample")
        (page.folder / "first.yaml").write_text(page.blocks("yaml")[0])
        (page.folder / "text.txt").write_text(kube.real_text(900))
        page.run("kubectl create")
        page.run("kubectl apply")
        await_training(4)
        check(re.search("Running +4 ", page.run("kubectl get")), "the job has not grown")
        page.run("kubectl drain")
        await_training(1)
        check(re.search("Running +1 ", page.run("kubectl get")), "the job does not go on")
        page.run("kubectl uncordon")
        page.clean_up()


def lora():
    with with_corpus("team") as team, Page("lora", team) as page:
        shutil.copy(ROOT / "docs/examples/lora_trainer.py", page.folder)
        (page.folder / "requirements.txt").write_text("transformers\naccelerate\npeft\n")
        save_manifest(page)
        page.run("diloco submit")
        reported = json.loads(page.run("cat"))["loss"]
        shutil.copytree(stack().data / "model", page.folder / "model")
        loss, before = losses(page, page.blocks("python")[0] + LOSS_OF_ADAPTER)
        check(abs(loss - reported) < 1e-3 and loss < 0.95 * before, "the adapter is not the trained one")
        page.run("kubectl delete")
        wait("only the output stays", 60, lambda: not team.get("pvc", "state-lora-1-syncer-0"))
        check(team.get("pvc", "lora-1-output"), "the output claim is gone")
        page.clean_up()


@contextlib.contextmanager
def on_a_cloud(name):
    """Yields a spot page, its namespace, the changes to its manifest, and the bucket's folder.

    A cloud gives credentials to the pods of the service account `syncer`. Here the syncers' template has test keys, and
    all pods that got them must have had that account."""
    with s3_server() as (endpoint, bucket), with_corpus("training") as team, Page(name, team) as page:
        team.kubectl("create", "serviceaccount", "syncer")
        keys = [{"name": key, "value": value} for key, value in KEYS.items()]
        changes = {"bucket": {"endpoint": endpoint}, "activeDeadlineSeconds": int(stretched(7200)),
                   "syncer": {"template": {"spec": {"containers": [{"name": "syncer", "env": keys}]}}}}
        with page.folder.with_name("pods").open("w+") as pods:
            watch = subprocess.Popen(["kubectl", "get", "pods", "--watch", "--no-headers", "-o", ACCOUNTS],
                                     env=page.environment, stdout=pods)
            page.callback(watch.wait)
            page.callback(watch.kill)
            yield page, team, changes, bucket
        seen = {tuple(line.split()) for line in page.folder.with_name("pods").read_text().splitlines()}
        accounts = {(account, key == KEYS["AWS_ACCESS_KEY_ID"]) for _, account, key in seen}
        check(accounts == {("syncer", True), ("default", False)}, f"the pods' accounts and keys: {sorted(seen)}")


def await_learners(team, job, on_demand, on_spot):
    wanted = [NODES[0]] * on_demand + [NODES[1]] * on_spot
    wait(f"learners on {wanted}", 300, lambda: team.page(job)["connected"] == len(wanted) and wanted == sorted(
        pod["spec"]["nodeName"] for pod in team.running(job).values()), every=2)


def selftest(page):
    """The wheel is that of `pip install .`, because `make wheel` first downloads and builds its own toolchain."""
    clone = page.folder.with_name("clone")
    page.environment["CLONE"] = str(clone)
    for folder in ("docs/examples", "build/release/wheel"):
        (clone / folder).mkdir(parents=True)
    trainer.build_wheel(clone / "build/release/wheel")
    pod = as_json((ROOT / "docs/examples/selftest.yaml").read_text())
    (clone / "docs/examples/selftest.yaml").write_text(json.dumps(current_stack.add_to(pod, stack())))
    for command in ("kubectl apply", "kubectl wait", "kubectl cp", "kubectl exec"):
        page.run(command)
    report = page.run("kubectl exec", options="--device cpu --nproc 1")
    verdict = re.search(r"must end with `(.*?)`", page.text)[1]
    check(verdict.replace("cuda", "cpu") in report, "the report has another verdict")
    page.run("kubectl delete pod")


def spot():
    def train_on(learner, steps):
        def step():
            connected = (one for one in team.page("spot-1")["learners"] if one["state"] == "connected")
            return next(one["step"] for one in connected if one["learner"] == learner)

        goal = step() + steps
        wait(f"step {goal} of learner {learner}", 300, lambda: step() >= goal, every=2)

    hub = stack().data / "hub"
    kube.run(stack().python, "-c", DOWNLOAD, REAL_MODEL, hub, timeout=900)
    kube.run("chmod", "-R", "a+rX", hub)
    with on_a_cloud("spot") as (page, team, changes, bucket):
        shutil.copy(ROOT / "docs/examples/finetune.py", page.folder)
        (page.folder / "requirements.txt").write_text(page.blocks("text")[0])
        save_manifest(page, variables={"HF_HUB_CACHE": str(hub)}, **changes)
        page.run("diloco submit", detach_at=training(2), options=f"--length {LENGTH} --batch 1")
        page.run("diloco checkpoint")
        check(list(bucket.glob("team/*/spot-1/checkpoints/*/*.done")), "the bucket has no checkpoint")
        page.run("kubectl drain")
        await_learners(team, "spot-1", 0, 1)
        train_on(0, 3)
        page.run("diloco status")
        page.run("kubectl uncordon")
        await_learners(team, "spot-1", 0, 2)
        train_on(1, 3)
        budget = max(team.page("spot-1")["tokens"], 40 * LENGTH) + 8 * LENGTH
        page.run("diloco submit --resume", options=f"--budget {budget}")
        check(list(bucket.glob("team/*/spot-1/final/**/model.safetensors")), "the bucket has no final weights")
        page.environment["HF_HUB_CACHE"] = str(hub)
        program = "import torch; torch.manual_seed(0)\n" + page.blocks("python")[0] + LOSSES_OF_MODELS
        text, _, last = python(page, program, "runs/spot-1/final", REAL_MODEL).strip().rpartition("\n")
        check(text.startswith("Garden, n.") and len(re.findall("[A-Za-z]{2,}", text)) > 3, "no text is generated")
        after, before = map(float, last.split())
        check(after < 0.97 * before, "the export is no better than the base model")
        selftest(page)
        for command in ("diloco version", "kubectl describe", "kubectl logs", "diloco logs"):
            page.run(command)
        for name in ("version", "job", "operator", "learner"):
            check((page.folder / f"{name}.txt").read_text().strip(), f"{name}.txt is empty")
        page.clean_up()


def spot_7b():
    def edit(job, **spec):
        team.kubectl("patch", "ddj", job, "--type=merge", "-p", json.dumps({"spec": spec}))

    def losses_of_export(job):
        folder = page.folder.with_name(job)
        subprocess.run(["diloco", "export", f"ddj/{job}", "--out", folder], env=page.environment, check=True,
                       timeout=stretched(300))
        return losses(page, LOSSES_OF_MODELS, folder, stack().data / "model")

    small = f"--length {LENGTH} --batch 2 --rate 0.003"
    with on_a_cloud("spot-7b") as (page, team, changes, _):
        for node in NODES:  # Each has room for two learners.
            page.callback(kube.set_capacity, node, GPUS_PER_NODE, GPU)
            kube.set_capacity(node, 16, GPU)
        shutil.copy(ROOT / "docs/examples/train_large.py", page.folder)
        (page.folder / "requirements.txt").write_text("transformers\n")
        python(page, page.blocks("python")[0], HOME=str(stack().data), MODEL=str(stack().data / "model"))
        page.environment["MODEL"] = "/data/model"

        save_manifest(page, "measure.yaml", variables={"PET_NPROC_PER_NODE": "2"})
        page.run("diloco submit measure.yaml", detach_at=training(1), options=small)
        wait("80 merged steps", 300, lambda: team.page("measure-1")["tokens"] > 80 * 4 * LENGTH, every=2)
        page.run("diloco logs")
        edit("measure-1", activeDeadlineSeconds=1)
        wait("the deadline ends the job", 300, lambda: team.phase("measure-1") == "Failed")
        wait("its GPUs are free", 120, lambda: not team.learners("measure-1", living=False))
        check("DeadlineExceeded" in team.get("ddj", "measure-1")["status"]["message"], "the job has failed otherwise")
        after, before = losses_of_export("measure-1")
        check(after < before, "the deadline has discarded the training")
        page.run("kubectl delete ddj")
        page.run("kubectl delete pvc")

        (page.folder / "large.yaml").write_text(page.blocks("yaml")[1])  # Small requests would change the sizes.
        page.run("diloco check large.yaml")
        changes["syncer"]["template"]["spec"]["nodeSelector"] = {"topology.kubernetes.io/zone": "test-zone"}
        save_manifest(page, "large.yaml", 1, **changes)
        job = json.loads((page.folder / "large.yaml").read_text())
        job["spec"]["learners"]["pools"][1]["scavenge"]["pendingSeconds"] = 20  # Shortens the wait for the fallback.
        (page.folder / "large.yaml").write_text(json.dumps(job))
        page.run("diloco check --cluster")
        page.run("diloco submit large.yaml", detach_at=training(2), options=small)
        page.run("kubectl drain")
        await_learners(team, "large-1", 1, 0)
        page.run("kubectl events")
        page.run("kubectl uncordon")
        await_learners(team, "large-1", 0, 2)
        page.run("diloco export")
        edit("large-1", training={"tokenBudget": team.page("large-1")["tokens"] + 50_000})
        wait("the job succeeds", 600, lambda: team.phase("large-1") == "Succeeded", every=2)
        after, before = losses_of_export("large-1")
        check(after < 0.8 * before, "the model is poorly trained")
        page.clean_up()


def cloud_objects():
    """The API server accepts what the spot page applies on a cloud, except for the NodePool, whose API it lacks.
    The clouds' commands are at least valid Bash."""
    for name in ("spot", "spot-7b", "eks", "gke"):
        scripts = re.findall(r"(?ms)^```sh\n(.*?)^```$", (ROOT / f"docs/walkthroughs/{name}.md").read_text())
        subprocess.run(["bash", "-n"], input="".join(scripts), text=True, check=True, timeout=60)
    for cloud in ("eks", "gke"):
        text = (ROOT / f"docs/examples/{cloud}.yaml").read_text().replace("namespace: training", "namespace: default")
        known = [document for document in text.split("---\n") if "kind: NodePool" not in document]
        kube.kubectl("apply", "--dry-run=server", "--validate=strict", "-f", "-", text="---\n".join(known))


def recover():
    with with_corpus("nightly") as team, Page("recover", team, without="After a failover") as page:
        copy_example(page)
        script, bug = page.folder / "train.py", textwrap.indent(page.blocks("python")[0], " " * 12)
        script.write_text(re.sub(r"learner\.step\(.*\n", lambda line: line[0] + bug, script.read_text()))
        save_manifest(page)
        page.run("diloco submit", detach_at=training(1))
        page.run("diloco checkpoint")
        wait("the job fails", 600, lambda: team.phase("night-1") == "Failed", every=2)
        wait("its pods are gone", 120, lambda: not team.learners("night-1", living=False))
        sooner = ("the model has diverged", "the model gives NaN")
        status = page.run("kubectl get", alternatives=sooner)
        check(any(cause in status for cause in ("the loss has diverged", *sooner)), f"no cause in: {status}")
        check("Traceback" in page.run("diloco logs"), "the logs lack the traceback")
        page.run("diloco checkpoint")
        script.write_text(script.read_text().replace("1e3", "1e-3"))
        page.run("diloco submit --resume")
        check(losses(page, LOSS_OF_EXPORT, "runs/night-1/final")[0] < 0.6 * UNTRAINED, "the model is still damaged")
        page.clean_up()


def region():
    def shares_its_link():
        site = next((one for one in west.page("wide-1")["sites"] if one["site"] == "east"), {})
        check(site.get("connected") == 2 and 0 < (site.get("copies") or 0) <= 1.25, str(site))
        check(site["upBytesPerSecond"] and site["downBytesPerSecond"], f"its link is not measured yet: {site}")
        return True

    with with_corpus("west") as west, with_corpus("east") as east, Page("region", west, east) as page:
        copy_example(page)
        save_manifest(page)
        save_manifest(page, "east.yaml", 1)
        page.run("helm upgrade")
        page.run("diloco submit", detach_at=training(1))
        assign_address(west, "wide-1")
        page.run("kubectl get")
        page.run("diloco submit", detach_at=training(3))
        wait("the site causes one learner's traffic", 300, shares_its_link, every=2)
        page.run("diloco status")
        page.clean_up()


if __name__ == "__main__":
    check(kube.OWN_CLUSTER, "needs the test cluster on this machine, for its nodes and its PyTorch")
    values = current_stack.CHART_VALUES | {"podPolicy.serviceAccounts": "{syncer}"}
    with gpu_nodes(), Release("diloco", "diloco-system", **values):
        kube.main(scavenge, lora, spot, spot_7b, cloud_objects, recover, region)
