#!/usr/bin/env python3
"""`diloco submit --resume` against a mock API server. tests/cluster/test_commands.py runs it against the operator."""

import base64
import contextlib
import copy
import io
import json
import re
import sys
import tarfile
from pathlib import Path

import yaml

sys.path.insert(0, str(Path(__file__).resolve().parent))
from lib.ensemble import check, main
from test_submit import ARGUMENTS, JOB, learner, project
from test_submit_api import Api, cluster

BUCKET = JOB + '  bucket: {url: "s3://runs/team", endpoint: "http://127.0.0.1:1"}\n'
POOLS = BUCKET.replace("{replicas: 3}", "{pools: [{name: a, replicas: 1}]}")
OPTIONS = {"--image": "one", "--gpus": "1", "--data": "one", "--env-from": "one", "--requirements": "one"}


def merge(target, patch):
    for key, value in patch.items():
        if value is None:
            target.pop(key, None)
        elif isinstance(value, dict):
            merge(target.setdefault(key, {}), value)
        else:
            target[key] = value


class EditableApi(Api):
    """The job is Failed from the start, so that every command returns at once."""

    def answer(self, body):
        getattr(self.server, "job", {}).setdefault("status", {"phase": "Failed"})
        super().answer(body)

    def do_PATCH(self):
        self.server.patches += 1
        merge(self.server.job, json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.answer(self.server.job)

    def do_DELETE(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.answer(self.server.objects.pop(self.path.partition("?")[0]))

    def pod(self):
        return {**super().pod(), "spec": self.server.pod_spec}


def words(options):
    return [word for pair in options.items() for word in pair]


@contextlib.contextmanager
def submitted(build, manifest=BUCKET, options=OPTIONS, objects=()):
    with project(build, {"../job.yaml": manifest, "one": "", "2": ""}) as me, cluster(me.folder.parent) as server:
        server.RequestHandlerClass, server.patches, server.pod_spec = EditableApi, 0, {}
        server.objects.update(objects)
        for kind in ("secrets", "persistentvolumeclaims"):
            server.objects.update({f"/api/v1/namespaces/one/{kind}/{name}": {} for name in ("one", "2")})
        me.done = me.call("submit", "../job.yaml", *words(options), "--", "python3", "train.py", *ARGUMENTS)
        check("created job" in me.done.stdout, me.done)
        yield me, server


def resume(me, *arguments):
    done = me.call("submit", "--resume", "mine-1", *arguments)
    check("attached to job" in done.stdout, done)


def restored(folder):
    """Returns the spec and the script that the saved manifests would restore."""
    job, part = yaml.safe_load_all((folder / "manifests.yaml").read_text())
    check(part["metadata"]["name"] in json.dumps(job["spec"]), "the job names other code")
    with tarfile.open(fileobj=io.BytesIO(base64.b64decode(part["binaryData"]["part-000"]))) as archive:
        return {**job["spec"], "suspend": False}, archive.extractfile("train.py").read().decode()


def pools(server):
    return server.job["spec"]["learners"]["pools"]


def test_new_code_keeps_the_run_and_restores_from_any_machine(build):
    with submitted(build) as (me, server), project(build, {"runs/mine-1/manifests.yaml": "another run's"}) as other:
        before = copy.deepcopy(server.job)
        resume(me)
        resume(me, "../job.yaml")
        me.write({"train.py": "fixed"})
        resume(me, "--keep-code")
        check(server.patches == 0, "attaching edited the job")
        resume(me)
        spec = server.job["spec"]
        check(learner(server.job) == learner(before) and spec["learners"]["updateStrategy"] == "RollingUpdate", spec)
        check(all(spec[key] == before["spec"][key] for key in ("bucket", "training")), spec)
        check(restored(me.folder / "runs/mine-1") == (spec, "fixed"), "the manifests are stale")
        log = (me.folder / "runs/mine-1/logs/learner-0.log").read_text()
        check(log.count("first life") == 1, log)

        (other.folder / "train.py").unlink()
        resume(other, "--budget", "2.5B")
        (folder,) = other.folder.glob("runs/mine-1-*")
        check(restored(folder) == (spec, "fixed") and spec["training"]["tokenBudget"] == 2_500_000_000, spec)
        check((other.folder / "runs/mine-1/manifests.yaml").read_text() == "another run's", "it was overwritten")


def code_of(name):
    return "".join(f"{name}_{line} = {line}\n" for line in range(30))


def test_attaching_ships_nothing(build):
    with submitted(build) as (me, server):
        advice = re.search(r"diloco (submit --resume .*)", me.done.stdout).group(1).split()
        label = json.dumps({"job": "mine-1", "run": "7", "tokens": 1})
        me.write({"nohup.out": "output", "screen": me.done.stdout})
        me.write({"weights/lineage.json": label, "weights/config.json": "{}", "weights/model.safetensors": ""})
        me.write({"old/job.json": "{}", "old/token": "", "old/report.md": ""})
        done = me.call("submit", "--resume", "mine-1")
        check(server.patches == 0 and "keeps its code" in done.stderr and "nohup.out" in done.stderr, done)
        me.write({"train.py": "half edited"})
        done = me.call(*advice)
        check(server.patches == 0 and "attached to job" in done.stdout, done)


def test_changed_files_are_listed_and_another_project_is_refused(build):
    files = {"one": "", "train.py": code_of("other"), "gan.py": code_of("gan")}
    with submitted(build) as (me, server), project(build, files) as other:
        me.write({"train.py": code_of("mine"), "model.py": code_of("model")})
        (me.folder / "2").unlink()
        said = me.call("submit", "--resume", "mine-1").stderr
        listed = re.findall(r"^  (\w+) +(\S+)$", said, re.M)
        check(listed == [("removed", "2"), ("changed", "train.py"), ("added", "model.py")], said)
        before = copy.deepcopy(server.job)
        for arguments in ([], ["--continue"], ["--budget", "1B"]):
            done = other.call("submit", "--resume", "mine-1", *arguments)
            check(done.returncode == 2 and "repeat the command after --" in done.stderr and server.job == before, done)
        resume(other, "--", "python3", "train.py")
        check(server.job != before, "the repeated command shipped nothing")


def test_each_option_changes_alone_and_is_remembered(build):
    for option in OPTIONS:
        with submitted(build, POOLS, {**OPTIONS, option: "2"}) as (_, server):
            fresh = pools(server)
        with submitted(build, POOLS) as (me, server):
            for arguments in ([option, "2"], ["../job.yaml"]):
                resume(me, *arguments)
                check(pools(server) == fresh, f"{option}, {arguments}: {pools(server)}")


def test_the_evaluator_is_remembered_until_it_is_removed(build):
    with submitted(build, POOLS, {"--evaluator": "python3 train.py '$(A) b' 3"}) as (me, server):
        before = copy.deepcopy(pools(server))
        resume(me, "../job.yaml", "--budget", "1B")
        spec = server.job["spec"]
        check(spec["evaluator"] == {"command": ["python3", "train.py", "$$(A) b", "3"]}, spec)
        for command, text in {"python3 absent.py": "does not exist", "a | b": "give one program"}.items():
            done = me.call("submit", "--resume", "mine-1", "--evaluator", command)
            check(done.returncode == 2 and text in done.stderr, done)
        resume(me, "--evaluator", "")
        check(not spec["evaluator"] and pools(server) == before, spec)


def test_a_manifest_removes_only_what_it_had_set(build):
    with submitted(build, POOLS + "  activeDeadlineSeconds: 60\n") as (me, server):
        spec, (before,) = server.job["spec"], pools(server)
        spec["syncer"] = {"checkpointSeconds": 7}
        me.write({"../job.yaml": POOLS})
        resume(me, "../job.yaml")
        check("activeDeadlineSeconds" not in spec and spec["syncer"] == {"checkpointSeconds": 7}, spec)
        del server.job["metadata"]["annotations"]  # As 0.3.0 submitted it.
        me.write({"../job.yaml": POOLS.replace("name: a", "name: b")})
        resume(me, "../job.yaml")
        check(pools(server) == [{**before, "name": "b"}], pools(server))


def test_old_code_stays_while_a_pod_uses_it(build):
    with submitted(build) as (me, server):
        def count_after(version):
            me.write({"train.py": version})
            resume(me)
            return sum("/configmaps/" in path for path in server.objects)

        server.pod_spec = pools(server)[0]["template"]["spec"]
        check([count_after(version) for version in "abcb"] == [2, 3, 3, 3], list(server.objects))
        server.pod_spec = {}
        check(count_after("d") == 2, list(server.objects))


def test_a_site_keeps_its_invitation(build):
    with submitted(build, JOB + "  invitation: lab\n") as (me, server):
        server.job["status"]["phase"] = "Succeeded"
        check("on that job" in me.call("submit", "--resume", "mine-1", "--budget", "1").stderr, "budget")
        for command in ("stop", "checkpoint", "rollback", "rollback --list", "export --out x", "invitations"):
            done = me.call(*command.split(), "ddj/mine-1")
            check(done.returncode == 2 and "use this command on that job" in done.stderr, done)
        me.write({"../job.yaml": BUCKET})
        resume(me, "../job.yaml", "--image", "2")
        spec = server.job["spec"]
        check(spec["invitation"] == "lab" and "bucket" not in spec and learner(server.job)["image"] == "2", spec)


def test_a_checkpoint_during_a_failover_warns(build):
    with submitted(build) as (me, server):
        server.job["status"]["phase"] = "Running"
        for fallback, warns in (("0", True), ("1", False)):
            claims = {"diloco.dev/claims": "1", "diloco.dev/fallback-claims": fallback}
            server.objects["/apis/apps/v1/namespaces/one/statefulsets/mine-1-syncer"] = {
                "metadata": {"annotations": claims}}
            done = me.call("checkpoint", "ddj/mine-1")
            check("no secret yet" in done.stderr and ("is in a failover" in done.stderr) == warns, done)


def test_a_refusal_changes_nothing(build):
    with submitted(build) as (me, server):
        me.write({"../moved.yaml": BUCKET.replace("runs/team", "runs/tea")})
        server.job["status"]["phase"] = "Succeeded"
        for line, text in {
            "--resume mine-2": "there is no job mine-2",
            "--resume runs/mine-1": "name a job",
            "--resume mine-1 --budget many": "--budget many",
            "--resume mine-1 --image 2": "raise it with --budget",
            "--resume mine-1 --data absent": "no PersistentVolumeClaim absent",
            "--resume mine-1 ../moved.yaml": "checkpoints are in s3://runs/team/",
            "--resume mine-1 -- python3 trian.py": "trian.py does not exist",
            "job.yaml --budget 1 -- python3 train.py": "need --resume",
        }.items():
            done = me.call("submit", *line.split())
            check(done.returncode == 2 and text in done.stderr, done)
        printed = me.call("submit", "--resume", "mine-1", "--image", "2", "--dry-run").stdout
        check(learner(next(yaml.safe_load_all(printed)))["image"] == "2" and server.patches == 0, printed)


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
