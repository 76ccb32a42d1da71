#!/usr/bin/env python3
"""A second site in one command, and what a site is told about its code and its data.

`diloco submit --join` meets two mock API servers, one of which forwards to real syncers."""
import base64
import contextlib
import http.server
import json
import os
import re
import subprocess
import sys
import threading
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE))
from lib.ensemble import check, main, wait
from lib.sites import Home
from test_sites import PROGRAM, REFUSED, job
from test_submit import JOB, project
from test_submit_api import Api, cluster

WEST = "arn:aws:eks:us-west-2:1:cluster/west"
TRAIN = """
import sys, time, torch, diloco
from layers import activation
model = torch.nn.Sequential(torch.nn.Linear(4, 4), activation, torch.nn.Linear(4, 1))
optimizer = torch.optim.AdamW(model.parameters())
loader = torch.utils.data.DataLoader(torch.ones(int(sys.argv[1]), 4), 2)
learner = diloco.Learner(model, optimizer=optimizer, data=False if "own" in sys.argv else loader)
while True:
    for batch in loader:
        model(batch).square().mean().backward(); optimizer.step(); optimizer.zero_grad(); time.sleep(0.1)
        if not learner.step(tokens=2):
            sys.exit()
"""


class HomeApi(Api):
    """Has the job `test` in the namespace `team`, whose syncers are those of a local run."""

    def do_GET(self):
        home = self.server.home
        if "/namespaces/team/" not in self.path:
            self.answer(None)
        elif proxied := re.search(r"test-syncer-(\d+)[^/]*/proxy(/.*)", self.path):
            self.answer(home.request(int(proxied[1]), proxied[2]).decode())
        elif "/secrets/" in self.path:
            self.answer({"data": {"token": base64.b64encode(home.read("run/token").encode()).decode()}})
        else:
            self.answer({"metadata": {"uid": "home"}, "spec": {"syncer": {"shards": home.shards}},
                         "status": {"phase": "Running", "syncer": {"url": f"https://{home.address}"}}})


@contextlib.contextmanager
def two_clusters(folder, home):
    with cluster(folder) as east, http.server.ThreadingHTTPServer(("127.0.0.1", 0), HomeApi) as west:
        west.home = home
        config = json.loads((folder / "kubeconfig").read_text())
        config["contexts"] += [{"name": "east", "context": config["contexts"][0]["context"]},
                               {"name": WEST, "context": {"cluster": "b", "user": "a", "namespace": "team"}}]
        config["clusters"] += [{"name": "b", "cluster": {"server": f"http://127.0.0.1:{west.server_port}"}}]
        (folder / "kubeconfig").write_text(json.dumps(config))
        threading.Thread(target=west.serve_forever, daemon=True).start()
        try:
            yield east
        finally:
            west.shutdown()


def test_one_command_invites_and_starts_a_site(build):
    files = {"job.yaml": JOB + "  syncer: {shards: 2, expose: {type: LoadBalancer}}\n  bucket: {url: s3://runs}\n"}
    with Home(build, job(replicas=0)) as home, project(build, files) as me, \
            two_clusters(me.folder.parent, home) as east:
        def submit(*options):
            done = me.call("submit", "--join", f"{WEST}/test", *options, "--", "python3", "train.py")
            return done.stdout + done.stderr

        home.listen("--", *PROGRAM)
        check("name this cluster with --site" in submit(), "a site without a name")
        check("needs both clusters" in submit("--context", "east", "--dry-run"), "a dry run")
        check(f"--join {WEST}/test: " in (said := submit("--context", "east", "-n", "other")), said)
        check(not east.objects, "a job was created without an invitation")

        check("created job test-east-1" in (said := submit("--context", "east", "--learners", "2")), said)
        spec, secret = east.job["spec"], east.objects["/api/v1/namespaces/one/secrets/test-east-1-invitation"]
        (pool,) = spec["learners"]["pools"]
        check(spec["invitation"] == secret["metadata"]["name"] and pool["replicas"] == 2, spec)
        check(pool["template"]["spec"]["containers"][0]["command"][-1] == "train.py", pool)
        check(secret["metadata"]["ownerReferences"][0]["uid"] == east.job["metadata"]["uid"], secret["metadata"])
        check(any("/configmaps/test-east-1-code-" in path for path in east.objects), "the code was not shipped")
        (home.folder / "east.invitation").write_text(json.dumps(secret))
        home.join("east", "--", *PROGRAM)
        home.await_merge(500)

        me.write({"../ca.pem": (authority := "-----BEGIN CERTIFICATE-----\nprivate\n")})
        check("created job mine-1" in (said := submit("job.yaml", "--site", "north", "--ca", "../ca.pem")), said)
        secret = east.objects["/api/v1/namespaces/one/secrets/mine-1-invitation"]
        check(secret["stringData"]["ca.pem"] == authority, "the invitation lacks the CA")
        spec = east.job["spec"]
        check("bucket" not in spec and spec["syncer"] == {} and spec["invitation"] == "mine-1-invitation", spec)
        me.write({"job.yaml": re.sub("name: mine", f"name: {'x' * 45}", JOB)})  # No room for the number.
        check("metadata.name" in (said := submit("job.yaml", "--site", "south")), said)
        listed = home.ask("invitations", "run")
        check(re.search(r"east +2 .* active.* vouched\nnorth .* active.* vouched\nsouth .* revoked", listed), listed)


def test_other_code_and_other_data_are_named(build):
    python = subprocess.check_output([HERE.parent / "pytorch.sh"], text=True).strip()
    os.environ["PYTHONPATH"] = str(HERE.parents[1] / "worker/python")
    with Home(build, job()) as home:
        for folder, activation, end in (("a", "ReLU", "\n"), ("same", "ReLU", "\r\n"), ("other", "Tanh", "\n")):
            (code := home.folder / "code" / folder).mkdir(parents=True)
            (code / "train.py").write_bytes(TRAIN.replace("\n", end).encode())
            (code / "layers.py").write_text(f"import torch; activation = torch.nn.{activation}()")
        home.listen("--", python, "code/a/train.py", "1000")
        home.await_merge(0)
        home.invite("copy")
        home.invite("lab")
        home.join("copy", "--", python, "code/same/train.py", "1000")
        home.await_merge(500)
        check("other code" not in home.status().get("warning", ""), "a copy counts as other code")
        home.join("lab", "--", python, "code/other/train.py", "2000", name="refused")
        home.await_exit("refused", REFUSED, "data=False", 120)
        home.join("lab", "--", python, "code/other/train.py", "2000", "own")
        wait(lambda: home.learner(501), 120, "the learner with its own data")  # The guard may refuse its pushes.
        for side in ("run", "lab"):
            wait(lambda at=side: "site lab runs other code" in home.read(f"{at}.out"), 60, f"the warning of {side}")


if __name__ == "__main__":
    main([test_one_command_invites_and_starts_a_site, test_other_code_and_other_data_are_named])
