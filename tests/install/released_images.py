#!/usr/bin/env python3
"""The row "images" of run.py, as a cluster test. `make push` runs in the system INSTALL_SYSTEM or on this machine, the
nodes pull from the registry, and a user who has only the client image submits, watches and exports the README's job.
"""

import base64
import functools
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import urllib.request
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / folder) for folder in ("cluster", "integration/lib")]
import image_root
import long_submit
import roots
from lib import kube, stock_image
from lib.kube import check, wait
from long_submit import exits

IMAGE = "localhost/pytorch:stock"


def push(command, login):
    if "INSTALL_SYSTEM" not in os.environ:
        return long_submit.push_from_here(command, login)
    system = roots.System(os.environ["INSTALL_SYSTEM"])
    for name, path in login.items():
        shutil.copy(path, system.folder / name)
    return system.release(shlex.join(command), {name: f"/{name}" for name in login}, stdout=subprocess.PIPE,
                          text=True).stdout


def skopeo(server, *words):
    return subprocess.check_output(["skopeo", *words], env={**os.environ, **server.environment})


def reference(server, name):
    return f"docker://{server.host}/ml/diloco-{name}:{kube.run(roots.ROOT / 'release/version.py').stdout.strip()}"


def each_image_has_one_index(server):
    for name in ("operator", "syncer", "worker", "client"):
        index = json.loads(skopeo(server, "inspect", "--raw", reference(server, name)))
        found = [manifest["platform"]["architecture"] for manifest in index["manifests"]]
        check(found == os.environ.get("ARCHS", "amd64 arm64").split(), f"{name} has {found}")


def log_in_by_program(me, root):
    """Gives the container a kubeconfig whose credentials come from a script."""
    config = json.loads(Path(me.environment["KUBECONFIG"]).read_text())
    user, version = config["users"][0]["user"], "client.authentication.k8s.io/v1"
    status = {"token": user["token"]} if "token" in user else {
        f"client{part.title()}Data": base64.b64decode(user[f"client-{part}-data"]).decode()
        for part in ("certificate", "key")}
    answer = json.dumps({"apiVersion": version, "kind": "ExecCredential", "status": status})
    (root / "usr/bin/login").write_text(f"#!/bin/sh\nprintf %s '{answer}'\n")
    (root / "usr/bin/login").chmod(0o755)
    config["users"][0]["user"] = {"exec": {"apiVersion": version, "command": "login", "interactiveMode": "Never"}}
    (root / "kubeconfig").write_text(json.dumps(config))


def the_client_image_runs_a_job(server):
    with long_submit.user(server, "released") as me:
        archive, root = me.folder.parent / "client.tar", me.folder.parent / "client"
        skopeo(server, "copy", reference(server, "client"), f"oci-archive:{archive}")
        config, _ = image_root.unpack(archive, root)
        log_in_by_program(me, root)
        me.folder.chmod(0o777)
        client = functools.partial(me.start, *image_root.command(root, config, work=me.folder))
        submit = client("submit", "job.yaml", "--image", IMAGE, "--", "python3", "train.py")
        wait("the job trains", 300, lambda: submit.poll() is not None or me.tokens("mine-1") > 0)
        check(submit.poll() is None, submit.output())
        for pod in me.namespace.list("pods"):
            selected = pod["spec"].get("nodeSelector", {}).get("kubernetes.io/arch")
            check(selected == ("amd64" if os.environ.get("ARCHS") == "amd64" else None), f"a pod selects {selected}")
        logs = client("logs", "ddj/mine-1")
        dashboard = client("dashboard", "ddj/mine-1", "--host", "127.0.0.2")
        address = re.compile(r"(http://127.0.0.2:\d+/)#token=(\w+)")
        url, token = wait("the dashboard's address", 60, lambda: address.search(dashboard.output())).groups()
        request = urllib.request.Request(url + "history", headers={"Authorization": f"Bearer {token}"})
        check(json.load(urllib.request.urlopen(request, timeout=60))["begun"], "the dashboard shows no progress")
        exits(submit, 0)
        check("pod mine-1-learner-0-1:" in exits(logs, 0), "diloco logs found no pod")
        exits(client("export", "ddj/mine-1", "--out", "exported/final"), 0)
        losses = [long_submit.validation_loss(me.folder / name) for name in ("runs/mine-1", "exported")]
        print(f"validation loss: {losses}")
        check(losses[0] == losses[1] < 3, f"the downloaded and the exported model have the losses {losses}")


def an_arm_pool_gets_pods_only_with_arm_images(server):
    with long_submit.user(server, "released-arm") as me:
        pool = "pools: [{name: arm, replicas: 1, template: {spec: {nodeSelector: {kubernetes.io/arch: arm64}}}}]"
        me.write({"job.yaml": long_submit.JOB.replace("replicas: 2", pool)})
        me.start("diloco", "submit", "job.yaml", "--image", IMAGE, "--", "python3", "train.py")
        learners = functools.partial(me.namespace.list, "pods", "diloco.dev/role=learner")
        wait("a pod or the reason", 180,
             lambda: learners() or "built only for amd64" in json.dumps(me.namespace.list(kube.KIND)))
        check(bool(learners()) == (os.environ.get("ARCHS") != "amd64"), f"the pool has {len(learners())} pods")


if __name__ == "__main__":
    stock_image.make(IMAGE)
    scenarios = each_image_has_one_index, the_client_image_runs_a_job, an_arm_pool_gets_pods_only_with_arm_images
    sys.exit(long_submit.run_installed(scenarios, push))
