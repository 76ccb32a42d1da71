#!/usr/bin/env python3
"""`diloco submit` against a mock API server: each submission is a new run, and its learners' output is kept."""

import contextlib
import http.server
import json
import os
import re
import sys
import threading
import urllib.parse
from pathlib import Path

import yaml

sys.path.insert(0, str(Path(__file__).resolve().parent))
from lib.ensemble import check, main
from test_submit import JOB, project

LIVES = [["first life"], ["second life", "its last line"]]
AUDIT = {"audit": "1 restart", "auditWarnings": ["no\033[2J fix"]}


class Api(http.server.BaseHTTPRequestHandler):
    """A job has one pod, whose container has restarted once. The job fails when its last log has been read."""

    def log_message(self, *_):
        pass

    def answer(self, body):
        self.send_response(404 if body is None else 200)
        self.end_headers()
        self.wfile.write((body if isinstance(body, str) else json.dumps(body or {})).encode())

    def do_POST(self):
        created = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        created["metadata"]["uid"] = f"uid-{len(self.server.objects)}"
        self.server.objects[f"{self.path.partition('?')[0]}/{created['metadata']['name']}"] = created
        if "spec" in created:
            self.server.job = created
        self.answer(created)

    def do_GET(self):
        path, _, query = self.path.partition("?")
        if path.endswith("/pods"):
            self.answer({"items": [self.pod()]})
        elif path.endswith("/log"):
            life = 0 if "previous" in urllib.parse.parse_qs(query) else 1
            self.answer("".join(f"2026-01-01T00:00:0{life}.{n:09}Z {line}\n" for n, line in enumerate(LIVES[life])))
            if life == 1:
                self.server.job["status"] = {"phase": "Failed", "syncer": AUDIT}
        else:
            self.answer(self.server.objects.get(path))

    def pod(self):
        uid = self.server.job["metadata"]["uid"]
        labels = {"role": "learner", "learner-id": "0", "incarnation": "1", "job-uid": uid}
        return {
            "metadata": {"name": "pod", "uid": "pod", "labels": {f"diloco.dev/{key}": labels[key] for key in labels}},
            "status": {"containerStatuses": [{"name": "learner", "restartCount": 1, "state": {"running": {}}}]},
        }


@contextlib.contextmanager
def cluster(folder):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Api) as server:
        server.objects = {}
        config = {
            "current-context": "a",
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a", "namespace": "one"}}],
            "clusters": [{"name": "a", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
            "users": [{"name": "a", "user": {}}],
        }
        (folder / "kubeconfig").write_text(json.dumps(config))
        os.environ["KUBECONFIG"] = str(folder / "kubeconfig")
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def submit(me, *options):
    done = me.call("submit", "job.yaml", *options, "--", "python3", "train.py")
    check("created job" in done.stdout, done.stdout + done.stderr)
    return done.stdout


def test_two_submissions_of_one_name_share_no_bucket_folder(build):
    files = {"job.yaml": JOB + '  bucket: {url: "s3://runs/team/", endpoint: "http://127.0.0.1:1"}\n'}
    with project(build, files) as first, project(build, files) as second, cluster(first.folder.parent) as server:
        urls = set()
        for me, namespace in ((first, "one"), (second, "two")):
            said, url = submit(me, "-n", namespace), server.job["spec"]["bucket"]["url"]
            check(re.fullmatch("s3://runs/team/[-0-9a-f]+", url) and f"{url}/mine-1" in said, said)
            saved = next(yaml.safe_load_all((me.folder / "runs/mine-1/manifests.yaml").read_text()))
            check(saved["spec"] == server.job["spec"], "the saved manifests would not restore this run")
            urls.add(url)
        check(len(urls) == 2, urls)
        first.render()
        check("resumes any run named mine" in first.done.stderr, first.done.stderr)
        first.write({"job.yaml": JOB + '  bucket: {url: "rclone://remote/"}\n'})
        done = first.call("submit", "job.yaml", "--", "python3", "train.py")
        check(done.returncode == 2 and "as in rclone://remote/runs" in done.stderr, done.stderr)


def test_the_state_of_a_deleted_job_is_not_taken_over(build):
    with project(build) as me, cluster(me.folder.parent) as server:
        server.objects["/api/v1/namespaces/one/persistentvolumeclaims/state-mine-1-syncer-0"] = {"spec": {}}
        check("created job mine-2" in submit(me), "the job has the name of a leftover claim")


def test_output_is_kept_after_the_job_has_ended(build):
    with project(build) as me, cluster(me.folder.parent) as server:
        submit(me)
        expected = "first life\nsecond life\nits last line\n"
        for what in ("runs/mine-1", "ddj/mine-1"):
            done = me.call("logs", what)
            check(done.stdout == expected, f"{what}: {done}")
        check(not done.stderr, done.stderr)
        server.job["status"]["completionTime"] = "2026-01-02T00:00:00Z"
        check("detached" in me.call("logs", "ddj/mine-1").stderr, "a stale copy passes for the whole output")
        server.job["metadata"]["uid"] = "another"
        check("first life" not in me.call("logs", "ddj/mine-1").stdout, "another job's output is shown")


def test_logs_find_a_learner_after_a_rollout(build):
    class Replaced(Api):
        def pod(self):
            pod = super().pod()
            pod["metadata"]["labels"]["diloco.dev/learner-id"] = "3"
            return pod

    with project(build) as me, cluster(me.folder.parent) as server:
        submit(me)
        server.RequestHandlerClass, server.job["status"] = Replaced, {"phase": "Running"}
        check(me.call("logs", "ddj/mine-1", "--no-follow", "--learner", "0").returncode == 2, "learner 0 has no pod")
        check("second life" in (done := me.call("logs", "ddj/mine-1", "--no-follow")).stdout, done)


def test_the_audit_is_shown_as_plain_text(build):
    with project(build) as me, cluster(me.folder.parent):
        for said in (submit(me), me.call("status", "ddj/mine-1").stdout):
            check(re.search("audit: 1 restart\n.*warning: no.* fix\n", said) and "\033" not in said, said)


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
