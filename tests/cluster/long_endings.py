"""Checks on real kubelets that the weights survive a bad ending. Restart backoff and time limits make this slow."""
from typing import Any

from lib import kube, shell
from lib.kube import Namespace, Release, check, wait
from test_storage import (
    ENDLESS,
    JOB,
    await_phase,
    await_rounds,
    custom_pools,
    output_of,
    patch,
    progress,
    restored_tokens,
    volume_of,
    weights_in,
)


def finish_and_expire(namespace: Namespace) -> None:
    """Let the job reach its budget, and check that its weights outlive it."""
    volume = volume_of(namespace, f"state-{JOB}-syncer-0")
    patch(namespace, training={"tokenBudget": progress(namespace, "tokens") + 10000}, ttlSecondsAfterFinished=0)
    wait("the TTL deletes the job", 240, lambda: not namespace.job(JOB))
    wait("the event of its success", 60, lambda: "Succeeded" in [event[0] for event in namespace.events(JOB)])
    check(output_of(namespace) == weights_in([volume]), "the claim lacks the final weights")


def the_trainer_fails_while_saving() -> None:
    template = kube.pod_template()
    container = template["spec"]["containers"][0]
    container["command"] = [*shell.COMMAND, "/usr/bin/diloco-worker learn; echo no space for model.pt; exit 1"]
    container["volumeMounts"].append(shell.MOUNT)
    template["spec"]["volumes"].append(shell.VOLUME)
    with Namespace("endings") as namespace:
        shell.provide(namespace)
        namespace.apply(kube.job(JOB, replicas=1, training=ENDLESS, pools=[{"name": "p", "template": template}]))
        await_rounds(namespace)
        finish_and_expire(namespace)


def the_evaluator_is_gone() -> None:
    with Namespace("endings") as namespace:
        def evaluators() -> Any:
            return namespace.list("pods", "diloco.dev/role=evaluator")
        namespace.apply(kube.job(JOB, replicas=1, training=ENDLESS))
        await_rounds(namespace)
        nowhere = kube.pod_template(nodeSelector={"diloco.dev/nowhere": "true"})
        patch(namespace, learners={"updateStrategy": "OnDelete", "pools": [{"name": "steady", "template": nowhere}]})
        wait("its successor finds no node", 60, lambda: [pod["spec"].get("nodeName") for pod in evaluators()] == [None])
        finish_and_expire(namespace)


def the_syncer_runs_out_of_memory() -> None:
    def limited(memory: str) -> dict[str, Any]:
        return {"template": {"spec": {"containers": [{"name": "syncer", "resources": {"limits": {"memory": memory}}}]}}}
    training = {**ENDLESS, "model": {"width": 256, "layers": 4}}  # 13 MB of weights.
    with Namespace("endings") as namespace:
        namespace.apply(kube.job(JOB, replicas=1, training=training, pools=custom_pools()))
        await_rounds(namespace)
        patch(namespace, syncer=limited("16Mi"))
        await_phase(namespace, "Failed")
        message = namespace.condition(JOB, "Failed")[2]
        check("out of memory" in message or "with 137" in message, message)  # The runtime may miss a quick OOM kill.
        patch(namespace, syncer=limited("1Gi"))
        check(restored_tokens(namespace) > 0, "the job started over")
        await_rounds(namespace)
        finish_and_expire(namespace)


def a_failed_job_without_weights_expires() -> None:
    pools = custom_pools("--no-such-option")
    with Namespace("endings") as namespace:
        namespace.apply(kube.job(JOB, replicas=0, learners={"min": 0}, pools=pools, ttlSecondsAfterFinished=0))
        await_phase(namespace, "Running")
        patch(namespace, learners={"replicas": 1})
        wait("the TTL deletes the job", 120, lambda: not namespace.job(JOB))
        check(namespace.events(f"{JOB}-export"), "it was deleted without an attempt to export")


if __name__ == "__main__":
    release = Release.serving("endings")
    release.install()
    try:
        kube.main(the_trainer_fails_while_saving, the_evaluator_is_gone, the_syncer_runs_out_of_memory,
                  a_failed_job_without_weights_expires)
    finally:
        release.uninstall()
