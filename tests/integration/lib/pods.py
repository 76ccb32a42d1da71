"""Gives syncers and learners on loopback the environment that the operator gives their pods."""
import subprocess

KEEPS_ARTIFACTS = ("env", "DILOCO_ARTIFACTS=1")  # The prefix of a syncer's command.


def pod_environment(job, learner=0, holder=None):
    """`holder`: the options of `diloco token`, for another token than the learner's."""
    token = job.folder / f"token-{len(list(job.folder.glob('token-*')))}"
    subprocess.run([job.bin / "diloco", "token", "--secret", job.token_file, "--out", token,
                    *(holder or ["--learner", str(learner)])], check=True, capture_output=True)
    return {"DILOCO_ARTIFACTS": "1", "DILOCO_RUN": "", "DILOCO_JOB": job.job["metadata"]["name"],
            "DILOCO_ENDPOINTS": job.endpoints(), "DILOCO_TOKEN_FILE": str(token), "DILOCO_LEARNER": str(learner)}
