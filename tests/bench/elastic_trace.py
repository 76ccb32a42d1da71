"""The scenario of bench_elastic.py, and the arithmetic on what a run has logged. It needs no PyTorch."""
import dataclasses
import math
import random
import statistics

SITES, MACHINES, MACHINES_MIN = 2, 4, 2  # A site has four machines of one rank, and a sharded model needs two of them.
BATCH = 2  # Sequences per rank and step.
STEP_SECONDS = 0.75  # A step needs about 25 ms of CPU time per rank, and sleeps for the rest.
START_SECONDS = 2.0  # Every process sleeps for this long in place of importing PyTorch.
AWAY_SHARE = 0.2


@dataclasses.dataclass(frozen=True, order=True)
class Event:
    at: float
    site: int
    machine: int
    is_back: bool


def draw(seed, seconds):
    """Returns a trace in which each machine is preempted once, at a random time, for AWAY_SHARE of `seconds`."""
    chance, events = random.Random(seed), []
    for site in range(SITES):
        for machine in range(MACHINES):
            at = chance.uniform(0, (1 - AWAY_SHARE) * seconds)
            events += [Event(at, site, machine, False), Event(at + AWAY_SHARE * seconds, site, machine, True)]
    return sorted(events)


def present(trace, at, site):
    return MACHINES + sum(1 if event.is_back else -1 for event in trace if event.site == site and event.at <= at)


def goodput(steps, trace, seconds):
    """Returns the share of the available ranks' time that went into `steps`, each a dict with `end` and `ranks`."""
    available = SITES * MACHINES * seconds + sum((seconds - event.at) * (1 if event.is_back else -1) for event in trace)
    return STEP_SECONDS * sum(step["ranks"] for step in steps if step["end"] <= seconds) / available


def resize_times(steps, trace):
    """Returns the seconds from each preemption to the end of the site's first step in new processes, less their start.

    A preemption is left out if the site has too few machines left to train."""
    return [min((step["end"] for step in steps if step["group"] == event.site and step["started"] > event.at),
                default=math.inf) - event.at - START_SECONDS
            for event in trace if not event.is_back and present(trace, event.at, event.site) >= MACHINES_MIN]


def restart_seconds(steps):
    """Returns the median time for which a group stood still when its processes were replaced."""
    last, pauses = {}, []
    for step in steps:
        before = last.get(step["group"], step)
        if before["started"] != step["started"]:
            pauses.append(step["end"] - before["end"] - STEP_SECONDS)
        last[step["group"]] = step
    return statistics.median(pauses)


def smoothed(curve):
    """Averages each three neighbors of a list of (seconds, loss), so that one lucky snapshot does not decide."""
    return [tuple(map(statistics.mean, zip(*curve[at:at + 3]))) for at in range(len(curve) - 2)]


def seconds_to_same_loss(curves, seconds):
    """Returns the lowest loss that all curves reach within `seconds`, and when each of them first does."""
    curves = {name: smoothed([point for point in curve if point[0] <= seconds]) for name, curve in curves.items()}
    target = max(min(loss for _, loss in curve) for curve in curves.values())
    return target, {name: next(at for at, loss in curve if loss <= target) for name, curve in curves.items()}
