#!/usr/bin/env python3
"""A tag moves in a real registry while a job trains. containerd reports the digests."""
import os
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube, registry
from lib.kube import Namespace, Release, check, wait
from lib.settings import ROOT


def push(server, program, reference):
    variables = [f"{name}={value}" for name, value in server.environment.items()]
    kube.run("env", *variables, "skopeo", "--insecure-policy", "copy",
             f"oci-archive:{ROOT}/build/release/images/{program}.tar", f"docker://{reference}")


def replacements_keep_the_image_that_has_trained():
    with registry.running() as server, Release.serving("images"), Namespace("images") as team:
        image = f"{server.host}/team/trainer:latest"
        push(server, "diloco-worker", image)
        team.apply(server.pull_secret)
        template = kube.pod_template(imagePullSecrets=[{"name": "login"}])
        template["spec"]["containers"][0]["image"] = image
        team.apply(kube.job("job", replicas=2, pools=[{"name": "main", "replicas": 2, "template": template}],
                            training={"tokenBudget": 10**9}))
        wait("the pin", 180, lambda: '"images"' in team.job("job").get("status", {}).get("controllerState", ""))
        first = team.list("pods", "diloco.dev/role=learner")
        digest = first[0]["status"]["containerStatuses"][0]["imageID"].partition("@")[2]
        check(all(pod["metadata"]["annotations"]["diloco.dev/image-digest"] == digest for pod in first), first)

        push(server, "diloco-syncer", image)  # No learner could train with this.
        team.kubectl("delete", "pods", "-l", "diloco.dev/role=learner")
        uids = {kube.uid(pod) for pod in first}
        wait("the replacements train", 180, lambda: 2 == sum(
            one["uid"] not in uids and one["pushesMerged"] > 0 for one in team.page("job")["learners"]))
        images = [pod["spec"]["containers"][0]["image"] for pod in team.list("pods", "diloco.dev/role=learner")]
        check(images == [f"{image}@{digest}"] * 2, images)


if __name__ == "__main__":
    kube.main(replacements_keep_the_image_that_has_trained)
