"""Runs Kueue, Volcano, and Karpenter and Cluster Autoscaler with their kwok providers, as pods of the test cluster."""
import contextlib
import functools
import json
import pathlib
import sys
from collections.abc import Iterator
from typing import Any

from lib import kube, nodes
from lib.kube import Namespace, kubectl, wait
from lib.settings import HERE, ROOT, STATE

Object = dict[str, Any]


@functools.cache
def folder(programs: str = "--addons") -> pathlib.Path:
    return pathlib.Path(kube.run(HERE / "build_tools.sh", programs, timeout=3600).stdout.splitlines()[-1])


def import_program(program: pathlib.Path) -> str:
    """Give the nodes an image that has the program as /manager, and return its name."""
    archive, reference = STATE / "images" / f"{program.name}.tar", f"localhost/{program.name}:test"
    kube.run(sys.executable, ROOT / "release/images" / "build_oci.py", "--single", archive, reference,
             f"/manager={program}", "--", "/manager")
    nodes.import_image(archive)
    return reference


def resource(version: str, kind: str, name: str, **members: Any) -> Object:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **members}


@contextlib.contextmanager
def applied(*sources: Object | pathlib.Path) -> Iterator[None]:
    """Keep objects or manifest files in the cluster within the block, waiting for their CRDs and webhooks."""
    with contextlib.ExitStack() as cleanup:
        for source in sources:
            path, text = (source, None) if isinstance(source, pathlib.Path) else ("-", json.dumps(source))
            apply = functools.partial(kubectl, "apply", "--server-side", "-f", path, text=text)
            wait(f"{source} is accepted", 60, apply, every=2)
            cleanup.callback(kubectl, "delete", "-f", path, text=text)
        yield


@contextlib.contextmanager
def kueue() -> Iterator[None]:
    """Install Kueue's own chart with its default configuration."""
    repository, tag = import_program(folder() / "kueue").split(":")
    values = {"image.repository": repository, "image.tag": tag, "image.pullPolicy": "Never",
              "podSecurityContext.runAsUser": 65532, "resources.requests.cpu": "100m"}
    with Namespace("kueue-system", text=False):
        try:
            kube.helm("install", "kueue", folder() / "kueue-module/charts/kueue", "-n", "kueue-system", "--wait",
                      *(f"--set=controllerManager.manager.{key}={value}" for key, value in values.items()), timeout=300)
            yield
        finally:
            kube.helm("uninstall", "kueue", "-n", "kueue-system", "--ignore-not-found")


@contextlib.contextmanager
def autoscaler(program: str, arguments: list[str], *configuration: Object) -> Iterator[None]:
    container = {"name": "autoscaler", "image": import_program(folder("--autoscalers") / program), "args": arguments}
    with administrator(program, {"containers": [container]}, *configuration):
        yield


@contextlib.contextmanager
def volcano(configuration: Object) -> Iterator[None]:
    """Run Volcano's scheduler, and its controllers of queues and PodGroups. Its webhooks only validate and default."""
    module = folder("--volcano") / "volcano-module"
    arguments = {"scheduler": "--scheduler-conf=/etc/volcano/scheduler.conf",
                 "controller-manager": "--controllers=+pg-controller,+queue-controller"}
    containers = [{"name": name, "image": import_program(folder("--volcano") / name),
                   "args": ["--leader-elect=false", argument],
                   "volumeMounts": [{"name": "conf", "mountPath": "/etc/volcano"}]}
                  for name, argument in arguments.items()]
    pod = {"containers": containers, "volumes": [{"name": "conf", "configMap": {"name": "conf"}}]}
    conf = resource("v1", "ConfigMap", "conf", data={"scheduler.conf": json.dumps(configuration)})
    with applied(module / "config/crd/volcano/bases"), administrator("volcano", pod, conf):
        yield


@contextlib.contextmanager
def administrator(program: str, spec: Object, *configuration: Object) -> Iterator[None]:
    """Run a pod with all permissions, in a namespace of its name."""
    binding = resource("rbac.authorization.k8s.io/v1", "ClusterRoleBinding", program,
                       roleRef={"kind": "ClusterRole", "name": "cluster-admin"},
                       subjects=[{"kind": "ServiceAccount", "name": "default", "namespace": program}])
    with applied(binding), \
            Namespace(program, text=False, labels={"pod-security.kubernetes.io/enforce": "baseline"}) as namespace:
        for item in configuration:
            namespace.apply(item)
        pod = resource("v1", "Pod", program, spec=spec)
        wait(f"the pod {program} is accepted", 30, lambda: namespace.apply(pod))
        wait(f"{program} runs", 60, lambda: kube.ready(namespace.get("pod", program)))
        yield


@contextlib.contextmanager
def karpenter() -> Iterator[None]:
    module = folder("--autoscalers") / "karpenter-module"
    with applied(module / "pkg/apis/crds", module / "kwok/apis/crds"), \
            autoscaler("karpenter", ["--disable-leader-election"]):
        yield


@contextlib.contextmanager
def cluster_autoscaler(label: str, *templates: Object) -> Iterator[None]:
    """Run Cluster Autoscaler with a node group for each of these nodes, named by their value of `label`."""
    settings = {"apiVersion": "v1alpha1", "readNodesFrom": "configmap", "configmap": {"name": "templates"},
                "nodegroups": {"fromNodeLabelKey": label}, "nodes": {"skipTaint": True}}
    groups = {"apiVersion": "v1", "kind": "List", "items": templates}
    try:
        with autoscaler("cluster-autoscaler", ["--leader-elect=false"],
                        resource("v1", "ConfigMap", "kwok-provider-config", data={"config": json.dumps(settings)}),
                        resource("v1", "ConfigMap", "templates", data={"templates": json.dumps(groups)})):
            yield
    finally:
        for template in templates:
            kubectl("delete", "nodes", "-l", f"{label}={template['metadata']['labels'][label]}")
