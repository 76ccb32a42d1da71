"""Checks what a job measures of a learner whose host runs ahead of its device, with any framework.

The syncer derives all its decisions from the moments at which the learner enters and leaves diloco_step."""
import time

from .ensemble import check

STEPS = 16
SETTINGS = {"the warm-up": {"warmup": {"steps": 100}},
            "synchronous rounds": {"mode": "synchronous", "interval": 2, "overlap": 0},
            "no waiting": {"warmup": {"steps": 0}, "interval": 4}}


def train(job, learner, enqueue, step):
    """`enqueue` starts a step, and returns a function that tells whether it is done. `step` calls the learner."""
    markers, rows, call = [], [], learner._link.call

    def watch(name, *arguments):
        lead, began = sum(not is_done() for is_done in markers), time.monotonic()
        result = call(name, *arguments)
        rows.extend([(lead, learner.info.waited_seconds, time.monotonic() - began)] * (name == "step"))
        return result

    learner._link.call = watch
    for _ in range(STEPS):
        markers.append(enqueue())
        step()
    job.wait(lambda: job.learner(0)["step"] == STEPS, 60, "the last report")
    return rows, job.status()


def judge(setting, rows, status, step_seconds):
    """`step_seconds` is a lower bound for the device's time."""
    said = f"{setting}: {rows}"
    check(max(lead for lead, _, _ in rows) <= 1, f"weights and hang detection count steps that are not done; {said}")
    leads = [lead for lead, waited, _ in rows if waited > 0]
    check(bool(leads) == (setting != "no waiting") and not any(leads), f"the device's work counts as a wait; {said}")
    overlapped = sum(seconds for lead, _, seconds in rows if lead)
    check(status["computedSeconds"] + overlapped >= (STEPS - 3) * step_seconds, f"goodput: {status}; {said}")
    learner = status["learners"][0]
    check(learner["stepSeconds"] + overlapped >= step_seconds / 2, f"the tuner's step time: {learner}; {said}")
    check(learner["tokensPerSecond"] * step_seconds <= 2, f"the token rate: {learner}; {said}")
