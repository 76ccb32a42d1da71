"""What the tests do with a cluster: kubectl and helm as processes, bounded waits, jobs, diagnostics.

A wait that fails raises with what was waited for; `scenario` then shows pods, events and logs of the namespace.
"""
import argparse
import contextlib
import gzip
import json
import os
import pathlib
import re
import subprocess
import sys
import time
import traceback

from lib import api
from lib.api import Failed
from lib.settings import NODES, ROOT, tools
from patience import AMPLE, Patience, stretched

KIND = "decoupleddilocojobs.diloco.dev"
OPERATORS = "diloco-test-operators"  # The namespace of releases that run side by side.
TEXT_SOURCE = pathlib.Path("/usr/share/dictd/gcide.dict.dz")  # Debian package dict-gcide: English prose.
IMAGE_PREFIX = os.environ.get("DILOCO_IMAGE_PREFIX", "localhost")
IMAGE_TAG = os.environ.get("DILOCO_IMAGE_TAG", "test")
OWN_CLUSTER = os.environ.get("DILOCO_CLUSTER_OWN") == "1"  # The nodes are ours to stop and to give capacity.
KEEP = os.environ.get("DILOCO_CLUSTER_KEEP") == "1"  # Namespaces of failed tests stay, to look at.
BUSY_WAIT_MAX = 900  # Seconds. The longest test takes about as long in all, at a load of 25 on two cores.


def check(condition, text):
    if not condition:
        raise Failed(text)


def image(program):
    return f"{IMAGE_PREFIX}/{program}:{IMAGE_TAG}"


def run(*command, text=None, timeout=120, ok=True):
    out = subprocess.run([str(part) for part in command], input=text, text=True, capture_output=True, timeout=stretched(timeout),
                         check=False)
    if ok and out.returncode != 0:
        raise Failed(f"{' '.join(map(str, command))}: exit {out.returncode}\n{out.stdout[-2000:]}{out.stderr[-2000:]}")
    return out


def kubectl(*arguments, **options):
    patient = [re.sub(r"^--timeout=(\d+)s$", lambda found: f"--timeout={stretched(int(found[1])):.0f}s", str(word)) for word in arguments]
    return run(tools() / "kubectl", *patient, **options)


def helm(*arguments, **options):
    return run(tools() / "helm", *arguments, **options)


def wait(what, seconds, condition, every=0.5):
    """Polls until `condition` gives something true, and gives that. `condition` may raise Failed meanwhile. `seconds`
    are ample for a quiet machine; a busy one gets more."""
    patience = Patience(seconds)
    last = None
    while True:
        try:
            value = condition()
            last = None
        except Failed as error:
            value, last = None, error
        if value:
            return value
        if patience.is_over() or patience.so_far() > max(AMPLE * seconds, BUSY_WAIT_MAX):
            raise Failed(f"{what}: not within {patience.so_far()} s" + (f" ({last})" if last else ""))
        time.sleep(every)


class Namespace:
    """A namespace with a job's text in it, restricted Pod Security enforced, removed at the end of the `with`.

    Unless `all_nodes`, its pods stay on the first node, because a test that runs beside this one may stop the other."""

    def __init__(self, name, text=True, labels=None, all_nodes=False):
        pin = {"scheduler.alpha.kubernetes.io/node-selector": f"kubernetes.io/hostname={NODES[0]}"}
        self.annotations = pin if OWN_CLUSTER and not all_nodes else {}
        self.name = name
        self.text = text
        self.labels = {"pod-security.kubernetes.io/enforce": "restricted", **(labels or {})}
        self.failed = False

    def __enter__(self):
        self.delete()
        apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.name, "labels": self.labels,
                                                                     "annotations": self.annotations}})
        if self.text:
            apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "text", "namespace": self.name},
                   "data": {"text.txt": real_text()}})
        return self

    def __exit__(self, kind, value, tape):
        if kind:
            self.failed = True
            self.explain()
        if not (self.failed and KEEP):
            self.delete()
        return False

    def delete(self):
        kubectl("delete", "namespace", self.name, "--ignore-not-found", "--timeout=90s", timeout=100)

    def kubectl(self, *arguments, **options):
        return kubectl("-n", self.name, *arguments, **options)

    def get(self, kind, name):
        """The object, or None."""
        if kind in api.COLLECTIONS:
            return api.get(kind, name, self.name)
        out = self.kubectl("get", kind, name, "-o", "json", ok=False)
        if out.returncode != 0:
            check("NotFound" in out.stderr or "not found" in out.stderr, f"get {kind} {name}: {out.stderr.strip()}")
            return None
        return json.loads(out.stdout)

    def list(self, kind, selector=None):
        if kind in api.COLLECTIONS:
            return api.items(kind, self.name, selector)
        return json.loads(self.kubectl("get", kind, *(["-l", selector] if selector else []), "-o", "json").stdout)["items"]

    def apply(self, obj, **options):
        obj.setdefault("metadata", {})["namespace"] = self.name
        return apply(obj, **options)

    def job(self, name):
        return self.get(KIND, name)

    def page(self, job, name="status"):
        """A JSON page of the job's first syncer, which is more recent than the job's status."""
        found = self.get("pod", f"{job}-syncer-0:7001/proxy/{name}")
        check(found, f"job {job} has no syncer")
        return found

    def phase(self, name):
        job = self.job(name)
        return (job or {}).get("status", {}).get("phase")

    def condition(self, name, kind):
        """(status, reason, message) of a condition of the job; status is None when it has none of this type."""
        condition = self._condition(name, kind)
        return condition.get("status"), condition.get("reason"), condition.get("message", "")

    def changed(self, name, kind):
        """When a condition of the job became what it is. It tells of what lasted too shortly to be seen."""
        return self._condition(name, kind).get("lastTransitionTime")

    def _condition(self, name, kind):
        found = ((self.job(name) or {}).get("status") or {}).get("conditions", [])
        return next((condition for condition in found if condition["type"] == kind), {})

    def events(self, about=None):
        """(reason, message, kind/name) of the namespace's events."""
        items = self.list("events.events.k8s.io")
        found = [(item.get("reason", ""), item.get("note", ""),
                  f"{item.get('regarding', {}).get('kind')}/{item.get('regarding', {}).get('name')}") for item in items]
        return [event for event in found if about is None or event[2].split("/")[1] == about]

    def learners(self, job, living=True):
        """Learner pods by learner id; of several with one id the one that is not being deleted."""
        found = {}
        for pod in sorted(self.list("pods", f"diloco.dev/job={job},diloco.dev/role=learner"),
                          key=lambda pod: pod["metadata"]["creationTimestamp"]):
            if living and (pod["metadata"].get("deletionTimestamp") or pod["status"].get("phase") in ("Failed", "Succeeded")):
                continue
            found[int(pod["metadata"]["labels"]["diloco.dev/learner-id"])] = pod
        return found

    def running(self, job):
        return {key: pod for key, pod in self.learners(job).items() if ready(pod)}

    def explain(self):
        """What a person would look at first."""
        for arguments in (["get", "pods,pvc,statefulset,poddisruptionbudget,ddj", "-o", "wide"],
                          ["get", "ddj", "-o", "jsonpath={range .items[*]}{.metadata.name}{' '}{.status}{'\\n'}{end}"],
                          ["get", "events", "--sort-by=.lastTimestamp"]):
            out = self.kubectl(*arguments, ok=False)
            print(f"--- {self.name}: kubectl {' '.join(arguments)}\n{out.stdout[-6000:]}{out.stderr[-500:]}")
        for pod in self.kubectl("get", "pods", "-o", "name", ok=False).stdout.split():
            out = self.kubectl("logs", pod, "--all-containers", "--tail=12", ok=False)
            print(f"--- {pod}\n{out.stdout[-2500:]}{out.stderr[-300:]}")
        sys.stdout.flush()


def ready(pod):
    return any(c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", []))


def uid(pod):
    return pod["metadata"]["uid"]


def restarts(pod):
    return sum(status.get("restartCount", 0) for status in pod["status"].get("containerStatuses", []))


def apply(obj, ok=True, server_side=True):
    return kubectl("apply", *(["--server-side", "--force-conflicts"] if server_side else []), "-f", "-", text=json.dumps(obj), ok=ok)


def real_text(kilobytes=600):
    """English prose of the dictionary; fits into a ConfigMap."""
    check(TEXT_SOURCE.exists(), f"no {TEXT_SOURCE}; install dict-gcide")
    with gzip.open(TEXT_SOURCE, "rb") as source:
        source.read(4096)
        return re.sub(rb"[^\x20-\x7e\n]", b"", source.read(kilobytes * 1024)).decode("ascii")


def merge(base, changes):
    for key, value in changes.items():
        if isinstance(value, dict) and isinstance(base.get(key), dict):
            merge(base[key], value)
        else:
            base[key] = value
    return base


def pod_template(cpu="300m", memory="512Mi", step_seconds=0.2, **extra):
    """A learner's or syncer's template: the text, and a bound on the processor so that the cluster
    itself stays awake. Tests mostly wait for Kubernetes, so learners are paced."""
    return {"spec": merge({
        "containers": [{"name": "learner", "resources": {"requests": {"cpu": "20m", "memory": "64Mi"},
                                                         "limits": {"cpu": cpu, "memory": memory}},
                        "env": [{"name": "DILOCO_STEP_SECONDS", "value": str(step_seconds)}],
                        "volumeMounts": [{"name": "text", "mountPath": "/data", "readOnly": True}]}],
        "volumes": [{"name": "text", "configMap": {"name": "text"}}]}, extra)}


def job(name, replicas=3, shards=1, **spec):
    """A job with a tiny model on real text; keyword arguments override parts of its spec, deeply."""
    pools = spec.pop("pools", None) or [{"name": "steady", "replicas": replicas, "template": pod_template()}]
    return {"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": name}, "spec": merge({
        "training": {
            "tokenBudget": 60000, "seed": 1, "batchSequences": 4, "threads": 1, "evaluationSeconds": 5,
            "model": {"width": 32, "layers": 2, "heads": 2, "sequenceLength": 32},
            "data": {"paths": ["/data/text.txt"], "validationSequences": 32},
            "innerOptimizer": {"learningRate": 0.005, "warmupSteps": 20}},
        "sync": {"fragments": 4, "interval": 8, "overlap": 1, "warmup": {"steps": 0}, "heartbeatSeconds": 1, "timeoutSeconds": 4,
                 "finishSeconds": 10},
        "syncer": {"shards": shards, "storage": {"size": "1Gi"},
                   "template": {"spec": {"containers": [{"name": "syncer", "resources": {"requests": {"cpu": "10m"}}}]}}},
        "learners": {"min": 1, "max": 8, "replicas": replicas, "pools": pools}}, spec)}


def evict(namespace, pod):
    """What `kubectl drain` does to one pod."""
    body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod, "namespace": namespace}}
    return kubectl("create", "--raw", f"/api/v1/namespaces/{namespace}/pods/{pod}/eviction", "-f", "-", text=json.dumps(body))


def cluster_command(*arguments):
    return run(sys.executable, ROOT / "tests" / "cluster" / "cluster.py", *arguments)


def node_ready(node):
    return ready(api.get("node", node))


@contextlib.contextmanager
def node_stopped(node=NODES[1]):
    """The node is frozen within the block, its kubelet and its containers; it is Ready again after it."""
    cluster_command("stop", node)
    try:
        yield
    finally:
        cluster_command("continue", node)
        wait(f"{node} Ready again", 60, lambda: node_ready(node))


@contextlib.contextmanager
def notice_on(node):
    """The node has GKE's termination taint within the block."""
    taint = "cloud.google.com/impending-node-termination:NoSchedule"
    kubectl("taint", "node", node, taint)
    try:
        yield
    finally:
        kubectl("taint", "node", node, f"{taint}-")


RESOURCE = "diloco.dev/slot"


def set_capacity(node, count, resource=RESOURCE):
    """Gives a node `count` of an extended resource, which the scheduler sees when this returns; None takes it away."""
    path = f"/status/capacity/{resource.replace('/', '~1')}"
    patch = [{"op": "remove", "path": path}] if count is None else [{"op": "add", "path": path, "value": str(count)}]
    kubectl("patch", "node", node, "--subresource=status", "--type=json", "-p", json.dumps(patch))
    # The scheduler goes by what is allocatable, which the kubelet makes from the capacity at its next report.
    wait(f"{node} has {count} of {resource} to give", 60, lambda: api.get("node", node)[
        "status"]["allocatable"].get(resource, "0") == str(count or 0))


@contextlib.contextmanager
def shared_objects():
    """The CRD and the priority class, which the releases of `Release.serving` share."""
    text = helm("template", "diloco", ROOT / "helm" / "diloco", "--kube-version=1.34.0",
                "--show-only=templates/crd.yaml", "--show-only=templates/priorityclass.yaml").stdout
    had_crd = kubectl("get", "crd", KIND, ok=False).returncode == 0
    kubectl("apply", "--server-side", "-f", "-", text=text)
    wait("the CRD is served", 30, lambda: kubectl("get", KIND))
    apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": OPERATORS}})
    try:
        yield
    finally:
        if not (KEEP or had_crd):
            kubectl("delete", "-f", "-", text=text)
            kubectl("delete", "namespace", OPERATORS)


class Release:
    """The chart, installed within the `with`."""

    def __init__(self, name, namespace, **values):
        self.name, self.namespace = name, namespace
        self.values = {"images.registry": IMAGE_PREFIX, "images.tag": IMAGE_TAG, "resources.limits.memory": "512Mi",
                       "crds.keep": "false", **values}

    @classmethod
    def serving(cls, *namespaces, **values):
        """A release whose operator serves only these namespaces, so that other tests can run beside it."""
        pin = {r"nodeSelector.kubernetes\.io/hostname": NODES[0]} if OWN_CLUSTER else {}
        return cls(f"diloco-{namespaces[0]}", OPERATORS, **{
            "crds.install": "false", "priorityClass.create": "false", "replicas": 1,
            "operator.extraArgs[0]": "--namespaces=" + r"\,".join(namespaces), **pin, **values})

    def install(self):
        arguments = [f"--set={key}={value}" for key, value in self.values.items()]
        helm("upgrade", "--install", self.name, ROOT / "helm" / "diloco", "--namespace", self.namespace, "--create-namespace",
             "--wait", "--timeout", f"{stretched(120):.0f}s", *arguments, timeout=150)

    def uninstall(self):
        return helm("uninstall", self.name, "--namespace", self.namespace, "--ignore-not-found", "--wait", timeout=150).stdout

    def pods(self):
        return api.items("pods", self.namespace, f"app.kubernetes.io/instance={self.name}")

    def holder(self):
        """Who holds the operators' lease; empty: nobody."""
        lease = api.get("leases", f"{self.name}-operator", self.namespace)
        return (lease and lease["spec"].get("holderIdentity")) or ""

    def leader(self):
        """Name of the operator pod that holds the lease, or None."""
        holder = self.holder()
        return next((pod["metadata"]["name"] for pod in self.pods() if pod["metadata"]["name"] in holder), None)

    def logs(self, tail=60):
        for pod in self.pods():
            name = pod["metadata"]["name"]
            out = kubectl("-n", self.namespace, "logs", name, f"--tail={tail}", ok=False)
            print(f"--- operator {name}\n{out.stdout}{out.stderr}", flush=True)

    def __enter__(self):
        try:
            self.install()
        except Failed:
            self.explain()
            raise
        return self

    def explain(self):
        out = kubectl("-n", self.namespace, "get", "all,events", "-o", "wide", ok=False)
        print(out.stdout[-4000:])
        self.logs()

    def __exit__(self, kind, value, tape):
        if kind:
            self.logs()
        if not (kind and KEEP):
            self.uninstall()
        return False


def main(*scenarios):
    """Runs the scenarios of a test program; those named as arguments or in CASE, else all.
    The last line says what held."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--build", help="as all tests take it; here the images say what is tested")
    parser.add_argument("scenarios", nargs="*")
    names = parser.parse_args().scenarios or os.environ.get("CASE", "").split()
    wanted = [scenario for scenario in scenarios if not names or scenario.__name__ in names]
    if not wanted:
        sys.exit(f"no such scenario; there are: {', '.join(s.__name__ for s in scenarios)}")
    held, failed = [], []
    for scenario in wanted:
        started = time.monotonic()
        try:
            scenario()
            held.append(scenario.__name__)
            print(f"ok   {scenario.__name__} {time.monotonic() - started:.1f} s", flush=True)
        except Exception as error:  # One failed scenario does not hide what the others would have shown.
            traceback.print_exc()
            failed.append(scenario.__name__)
            # A summary of the run may keep only this line.
            calls = " > ".join(f"{frame.name}:{frame.lineno}" for frame in traceback.extract_tb(error.__traceback__)
                               if "test_" in frame.filename or "long_" in frame.filename)
            cause = " ".join(str(error).split())[:300]
            print(f"FAIL {scenario.__name__} {time.monotonic() - started:.1f} s, in {calls}: {cause}", flush=True)
    print(f"{len(held)} of {len(wanted)} scenarios" + (f"; failed: {', '.join(failed)}" if failed else ""))
    sys.exit(1 if failed else 0)
