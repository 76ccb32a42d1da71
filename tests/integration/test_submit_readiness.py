#!/usr/bin/env python3
"""What `diloco submit` and `check --cluster` find out before a job exists, against a mock API server."""

import json
import sys
import threading
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent))
from lib.ensemble import check, main
from test_submit import JOB, ROOT, project
from test_submit_api import Api, cluster

CLASSES, VOLUMES = "/apis/storage.k8s.io/v1/storageclasses", "/api/v1/persistentvolumes"
QUOTAS, NODES = "/api/v1/namespaces/one/resourcequotas", "/api/v1/nodes"
POLICIES = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies"
FORBIDDEN = "forbidden"


class Guarded(Api):
    def answer(self, body):
        if body == FORBIDDEN:
            self.send_error(403)
        else:
            super().answer(body)


def storage_class(name, provisioner="disk", default="storageclass.kubernetes.io/is-default-class", year=2020):
    metadata = {
        "name": name,
        "annotations": {default: "true"} if default else {},
        "creationTimestamp": f"{year}-01-01T00:00:00Z",
    }
    return {"metadata": metadata, "provisioner": provisioner}


def volume(size="20Gi", phase="Available", **spec):
    return {"spec": {"capacity": {"storage": size}, **spec}, "status": {"phase": phase}}


def quota(key, hard, used="0", **spec):
    return [{"metadata": {"name": "team"}, "spec": {"hard": {key: hard}, **spec}, "status": {"used": {key: used}}}]


def node(memory="64Gi", labels=None, **spec):
    return [
        {"metadata": {"labels": labels or {}}, "spec": spec, "status": {"allocatable": {"memory": memory, "cpu": "8"}}}
    ]


def policy(*accounts):
    return {"metadata": {"annotations": {"diloco.dev/service-accounts": json.dumps(accounts)}}}


ACCOUNT = "  syncer: {template: {spec: {serviceAccountName: syncer}}}\n"
GP2 = [storage_class("gp2", "kubernetes.io/aws-ebs", default=None)]
NAMED = "  syncer: {storage: {storageClassName: gp2}}\n"
GPUS = JOB.replace(
    "{replicas: 3}",
    """{pools: [{name: p, replicas: 3, podsPerLearner: 2, template: {spec: {containers: [
    {name: learner, image: own, resources: {limits: {nvidia.com/gpu: 8}}}]}}}]}""",
)
# The cluster's lists, the manifest, the exit status, and what is said. None: nothing.
CASES = [
    ({}, JOB, 0, None),
    ({CLASSES: GP2}, JOB, 2, "storageClassName (it has: gp2), or run `kubectl annotate storageclass"),
    ({CLASSES: []}, JOB + NAMED, 2, "no storage class gp2"),
    ({CLASSES: [], VOLUMES: [volume()]}, JOB, 0, None),
    ({CLASSES: [], VOLUMES: [volume(storageClassName="gp2")]}, JOB + NAMED, 0, None),
    (
        {CLASSES: [], VOLUMES: [volume("19Gi"), volume(phase="Bound"), volume(storageClassName="a")]},
        JOB,
        2,
        "no default",
    ),
    ({CLASSES: [], VOLUMES: FORBIDDEN}, JOB, 0, "unless an administrator"),
    (dict.fromkeys((CLASSES, VOLUMES, QUOTAS, NODES), FORBIDDEN), JOB, 0, None),
    ({CLASSES: [storage_class("old", default="storageclass.beta.kubernetes.io/is-default-class")]}, JOB, 0, None),
    ({CLASSES: GP2}, JOB + NAMED, 0, "EBS CSI driver"),
    (
        {CLASSES: [storage_class("new", "kubernetes.io/no-provisioner", year=2021), storage_class("old")]},
        JOB,
        0,
        "new creates no",
    ),
    ({QUOTAS: quota("requests.storage", "40Gi")}, JOB, 0, None),
    ({QUOTAS: quota("requests.storage", "20Gi")}, JOB, 0, "the job needs 40Gi"),
    *(
        ({QUOTAS: quota(key, str(count - short))}, GPUS, 0, f"the job needs {count}," if short else None)
        for key, count in {"persistentvolumeclaims": 2, "secrets": 7, "count/services": 2, "configmaps": 1,
                           "count/statefulsets.apps": 1, "count/networkpolicies.networking.k8s.io": 2}.items()
        for short in (0, 1)
    ),
    ({QUOTAS: quota("services.loadbalancers", "0")}, JOB, 0, None),
    (
        {QUOTAS: quota("requests.storage", "19Gi")},
        JOB,
        2,
        "allows 19Gi of requests.storage, but the syncers alone need 20Gi",
    ),
    (
        {QUOTAS: quota("standard.storageclass.storage.k8s.io/persistentvolumeclaims", "0")},
        JOB,
        2,
        "allows 0 of standard",
    ),
    ({QUOTAS: quota("other.storageclass.storage.k8s.io/persistentvolumeclaims", "0")}, JOB, 0, None),
    ({QUOTAS: quota("count/pods", "0", scopes=["Terminating"])}, JOB, 0, None),
    ({QUOTAS: quota("pods", "10", "7")}, JOB, 0, "has 3 of pods left, and the job needs 4"),
    ({QUOTAS: quota("requests.nvidia.com/gpu", "48")}, GPUS, 0, None),
    ({QUOTAS: quota("requests.nvidia.com/gpu", "47")}, GPUS, 0, "the job needs 48"),
    ({NODES: node(taints=[{"key": "nvidia.com/gpu", "effect": "NoSchedule"}])}, JOB, 0, "no present node may run"),
    ({NODES: node(labels={"karpenter.sh/capacity-type": "spot"})}, JOB, 0, "no present node may run"),
    ({POLICIES: [policy("syncers"), {}]}, JOB + ACCOUNT, 0, "service account syncer: add it"),
    ({POLICIES: [policy()]}, GPUS.replace("{containers", "{serviceAccountName: own, containers"), 0, "account own"),
    ({POLICIES: [policy(), policy("other", "syncer")]}, JOB + ACCOUNT, 0, None),
    ({POLICIES: [policy()]}, JOB, 0, None),
    ({POLICIES: [{}]}, JOB + ACCOUNT, 0, None),
    ({POLICIES: FORBIDDEN}, JOB + ACCOUNT, 0, None),
    ({NODES: node("1Mi")}, JOB, 0, "GiB of memory"),
    ({}, JOB + '  bucket: {url: "s3://b/f", endpoint: "http://127.0.0.1:1", secretName: keys}\n', 0, "Secret keys"),
]


def offer(server, lists):
    lists = {CLASSES: [storage_class("standard")], VOLUMES: [], QUOTAS: [], NODES: node(), **lists}
    server.RequestHandlerClass = Guarded
    server.objects = {path: items if items == FORBIDDEN else {"items": items} for path, items in lists.items()}


def test_storage_quota_and_nodes_are_checked(build):
    with project(build) as me, cluster(me.folder.parent) as server:
        for lists, job, code, words in CASES:
            offer(server, lists)
            me.write({"job.yaml": job})
            done = me.call("check", "--cluster", "job.yaml", "--", "python3", "train.py")
            said = [line for line in done.stderr.splitlines() if code or "warning: sync" not in line]
            check(done.returncode == code and (words in done.stderr if words else not said), f"{lists}: {done}")
        me.write({"job.yaml": JOB})
        offer(server, {NODES: node("16Gi"), QUOTAS: quota("requests.storage", "1Ti")})
        done = me.call("check", "--cluster", "job.yaml", "--parameters", "7B")
        check("the job needs 15" in done.stderr and "GiB of memory" in done.stderr and "by itself" in done.stdout, done)
        me.write({"job.yaml": JOB + "  syncer: {shards: 2, storage: {size: 150Gi}}\n"})
        offer(server, {QUOTAS: quota("requests.storage", "299Gi")})
        done = me.call("check", "--cluster", "job.yaml", "--parameters", "7B")
        check("the syncers alone need 300Gi" in done.stderr, done)
        for storage, fits in ((", storage: {size: 100Gi}", True), ("", False)):  # A written size does not grow.
            me.write({"job.yaml": JOB + f"  syncer: {{shards: 8{storage}}}\n"})
            offer(server, {QUOTAS: quota("requests.storage", "1Ti")})
            done = me.call("check", "--cluster", "job.yaml", "--parameters", "7B")
            check(done.returncode == 0 and ("requests.storage" in done.stderr) != fits, done)
        me.write({"job.yaml": JOB})
        offer(server, {CLASSES: GP2})
        done = me.call("submit", "job.yaml", "--", "python3", "train.py")
        check(done.returncode == 2 and "no default storage class" in done.stderr, done)
        check(len(server.objects) == 4 and not (me.folder / "runs").exists(), "a refused submission left something")
        server.objects["/api/v1/namespaces/one/persistentvolumeclaims/state-mine-syncer-0"] = {"spec": {}}
        check(me.call("check", "--cluster", "job.yaml").returncode == 0, "a job that has its claim needs no class")


def test_a_claim_for_one_node_is_warned_of(build):
    def pool(name="p", more="replicas: 1", spec="", claim="corpus"):
        volumes = ", ".join(f"{{name: {it}, persistentVolumeClaim: {{claimName: {claim}}}}}" for it in "ab")
        return (f"{{name: {name}, {more}, template: {{spec: {{{spec}volumes: [{volumes}], "
                "containers: [{name: learner, image: own}]}}}")

    def job(*pools):
        return JOB.replace("{replicas: 3}", f"{{pools: [{', '.join(pools)}]}}")

    def claim(asked, bound=None):
        return {"spec": {"accessModes": [asked]}, "status": {"accessModes": bound} if bound else {}}

    once, pinned = claim("ReadWriteOnce"), "nodeSelector: {kubernetes.io/hostname: a}, "
    # The claim, the manifest, and the pods that the warning counts. None: there is no warning.
    cases = [
        (once, job(pool()), None),
        (once, job(pool(), pool("q", claim="other")), None),
        (once, job(pool(more="replicas: 2")), 2),
        (once, job(pool(more="replicas: 1, podsPerLearner: 4")), 4),
        (once, job(pool(more="replicas: 1, scavenge: {max: 6}")), 6),
        (once, job(pool(), pool("q")), 2),
        (once, job(pool("q", "replicas: 0"), pool(more="replicas: 1, fallback: {pool: q, max: 1}")), 2),
        (once, job(pool()) + "  evaluator: {command: [python3, train.py]}\n", 2),
        (once, job(pool(spec=pinned), pool("q", spec=pinned)), None),
        (once, job(pool(spec=pinned), pool("q", spec="nodeSelector: {kubernetes.io/hostname: b}, ")), 2),
        (claim("ReadWriteOncePod"), job(pool(more="replicas: 2", spec=pinned)), 2),
        *((it, job(pool(more="replicas: 2")), None) for it in (
            claim("ReadOnlyMany"), claim("ReadWriteMany"),
            claim("ReadWriteOnce", ["ReadWriteOnce", "ReadOnlyMany"]), FORBIDDEN)),
    ]
    path = "/api/v1/namespaces/one/persistentvolumeclaims/corpus"
    with project(build) as me, cluster(me.folder.parent) as server:
        offer(server, {})
        for found, manifest, pods in cases:
            server.objects[path] = found
            me.write({"job.yaml": manifest})
            done = me.call("check", "--cluster", "job.yaml", "--", "python3", "train.py")
            check(done.returncode == 0 and done.stderr.count("warning: claim corpus is") == bool(pods)
                  and (not pods or f"up to {pods} pods" in done.stderr), f"{found} {manifest}: {done}")
        server.objects[path] = once
        me.write({"job.yaml": JOB})
        done = me.call("submit", "job.yaml", "--data", "corpus", "--", "python3", "train.py")
        check("corpus is ReadWriteOnce, so only one node can attach it, but up to 3 pods" in done.stderr, done)


def test_check_needs_no_cluster_unless_one_is_named(build):
    with project(build) as me:
        with cluster(me.folder.parent):
            pass
        done = me.call("check", "--cluster", "job.yaml")
        check(done.returncode == 0 and "not checked" in done.stdout, done)
        check(
            me.call("check", "--cluster", "job.yaml", "--context", "absent").returncode != 0, "a wrong context passes"
        )
        check(me.call("check", "job.yaml", "-n", "one").returncode == 2, "a namespace is taken without --cluster")


def test_several_pods_with_the_default_image_are_warned_of(build):
    plain = GPUS.replace("image: own, ", "")
    samples = {
        name: (ROOT / f"crds/samples/{name}.yaml").read_text() for name in ("eks-efa", "infiniband", "gke-gpudirect")
    }
    cases = [
        (plain, [], True),
        (plain, ["--image", "own"], False),
        (plain.replace("Learner: 2", "Learner: 1"), [], False),
        (plain.replace("name: learner,", "name: learner, env: [{name: NCCL_NET, value: Socket}],"), [], False),
        *((text, [], name != "gke-gpudirect") for name, text in samples.items()),
    ]
    with project(build) as me:
        for job, options, warns in cases:
            me.write({"job.yaml": job})
            done = me.call("submit", "job.yaml", "--dry-run", *options, "--", "python3", "train.py")
            check(done.returncode == 0 and ("no RDMA libraries" in done.stderr) == warns, f"{job}: {done.stderr}")


def test_gitops_tools_keep_the_code(build):
    with project(build) as me:
        printed = me.call("submit", "job.yaml", "--dry-run", "--", "python3", "train.py").stdout
        job, code = printed.split("kind: ConfigMap")
        for mark in ("Prune=false", "kustomize.toolkit.fluxcd.io/prune", "helm.sh/resource-policy"):
            check(mark in code and mark not in job, f"{mark}: {printed}")


def test_an_invitation_waits_for_the_shards(build):
    status = {"phase": "Pending", "syncer": {"sizing": True}}
    with project(build) as me, cluster(me.folder.parent) as server:
        path = "/apis/diloco.dev/v1alpha1/namespaces/one/decoupleddilocojobs/mine"
        server.objects[path] = {"metadata": {"name": "mine", "uid": "u"}, "spec": {}, "status": status}
        asked = threading.Semaphore(0)

        class Counting(Api):
            def do_GET(self):
                super().do_GET()
                asked.release()

        def end_sizing():
            asked.acquire()
            asked.acquire()
            status["phase"] = "Failed"

        server.RequestHandlerClass = Counting
        threading.Thread(target=end_sizing, daemon=True).start()
        done = me.call("invite", "ddj/mine", "--site", "b", "--url", "https://127.0.0.1:1", "--out", "b.json")
        check("decides the shards" in done.stderr and "is Failed" in done.stderr and done.returncode == 2, done)


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
