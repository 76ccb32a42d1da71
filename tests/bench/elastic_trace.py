"""The scenario of bench_elastic.py, and the arithmetic on what a run has logged. It needs no PyTorch.

The scenario is a model of 8 B parameters on machines of eight H100s. Times here are its own seconds; a run divides them
by its speed. README.md gives the source of each constant."""
import collections
import dataclasses
import itertools
import math
import random
import statistics

PARAMETERS = 8e9
STEP, START, STOP = 5, 120, 30  # STOP: noticing a silent machine, and ending the survivors.
STALL, STORAGE = 6.3, 30  # An asynchronous checkpoint: the pause in training; its upload, and its download.
TORCHFT_TIMEOUT = 5  # On top of the step that a failure discards.
NOTICE = 120
LAN_GBITS, SYNCER_GBITS = 100, 42  # Per machine; for six syncers, whose network threads carry 7 each.
JOIN = 23  # Our joiner's time in the scale model, where TLS and the scatter limit it, and not its link.
ROUND_TRIP = 0.1  # Between two regions.
AVAILABLE_MIN = 0.5


@dataclasses.dataclass(frozen=True)
class Statistics:
    """Each region has `machines`. Every `gap` seconds about `burst` of them go, for `away` seconds. With `up` and
    `down`, each a (median, mean) of seconds, the whole region goes too."""
    machines: int
    gap: float
    burst: float
    away: float
    regions: int = 1
    up: tuple = ()
    down: tuple = ()


ZONAL = Statistics(16, 10800, 6, 1200, up=(1800, 8400), down=(2400, 7800))
TRACES = {"trickle": Statistics(32, 570, 2.3, 2000), "zonal": ZONAL, "regions": dataclasses.replace(ZONAL, regions=3)}


@dataclasses.dataclass(frozen=True, order=True)
class Event:
    at: float
    machine: int
    is_back: bool


@dataclasses.dataclass
class Trace:
    """All machines are there at the start. Each region has an equal range of their numbers."""
    machines: int
    regions: int
    seconds: float
    events: list

    def region_of(self, machine):
        return machine * self.regions // self.machines

    def available_steps(self):
        """Returns the steps that the machines could take while they are there."""
        return (self.machines * self.seconds + sum(
            (self.seconds - event.at) * (1 if event.is_back else -1) for event in self.events)) / STEP

    def losses(self):
        """Returns how often machines go."""
        return len({event.at for event in self.events if not event.is_back})


def counts_of_region(chance, facts, seconds):
    """Yields (time, number of machines) for each change."""
    def spell(median, mean):
        return chance.lognormvariate(math.log(median), math.sqrt(2 * math.log(mean / median)))

    changes, at = collections.Counter(), 0
    while (at := at + chance.expovariate(1 / facts.gap)) < seconds:
        burst = 1 + int(math.log(1 - chance.random()) / math.log(1 - 1 / facts.burst))
        changes.update({at: -burst, at + chance.expovariate(1 / facts.away): burst})
    at = 0
    while facts.up and (at := at + spell(*facts.up)) < seconds:
        changes[at] -= facts.machines
        changes[at := at + spell(*facts.down)] += facts.machines
    count = facts.machines
    for at, change in sorted(changes.items()):
        count += change
        if at < seconds:
            yield at, max(count, 0)


def draw(name, seed, machines, seconds):
    """Draws a trace at its full size and keeps `machines` of it, so that each lives as long as in the original.

    Traces without a loss and a return, or with less than AVAILABLE_MIN of the machines' time, would measure
    little and are drawn again."""
    facts, chance = TRACES[name], random.Random(f"{name} {seed}")
    kept = machines // facts.regions
    if machines % facts.regions or not 1 <= kept <= facts.machines:
        raise ValueError(f"{name} needs a multiple of {facts.regions} machines, up to {facts.regions * facts.machines}")
    for _ in range(10000):
        events = []
        for region in range(facts.regions):
            everyone = set(range(facts.machines))
            present = set(everyone)
            for at, count in list(counts_of_region(chance, facts, seconds)):
                is_back = count > len(present)
                candidates = sorted(everyone - present if is_back else present)
                for machine in chance.sample(candidates, abs(count - len(present))):
                    present ^= {machine}
                    events += [Event(at, region * kept + machine, is_back)] if machine < kept else []
        trace = Trace(machines, facts.regions, seconds, sorted(events))
        has_return = any(event.is_back for event in events)
        if has_return and trace.available_steps() * STEP >= AVAILABLE_MIN * machines * seconds:
            return trace
    raise ValueError(f"{seconds} s are too short for a trace with a loss and a return")


def checkpoint_interval(seconds, rollbacks):
    """Returns Young's optimum, for one who knows in advance how often training will go back to a checkpoint."""
    return math.sqrt(2 * STALL * seconds / rollbacks) if rollbacks else math.inf


def total_losses(trace, choose, joining_seconds):
    """Returns how often no machine with the model is left. `choose(present, current)` gives the machines that train."""
    present, count, ready_at = set(range(trace.machines)), 0, {}
    current = choose(present, set())
    for at, events in itertools.groupby(trace.events, key=lambda event: event.at):
        for event in events:
            present ^= {event.machine}
        count += bool(current - present) and all(ready_at.get(machine, 0) > at for machine in current & present)
        chosen = choose(present, current)
        ready_at |= dict.fromkeys(chosen - current, at + joining_seconds)
        current = chosen
    return count


def restart_pays(idle_seconds, machines):
    """DDP grows once the idle machines have lost as much time as a restart of all costs."""
    return idle_seconds > machines * (START + STORAGE)


def synchronous_machines(trace, present, current, wan_gbits):
    """Returns the machines with which an all-reduce at every step gets most done: all, or those of one region. It stays
    in the region of the `current` ones until another has twice as many."""
    regions = [{m for m in present if trace.region_of(m) == region} for region in range(trace.regions)]
    best = max(regions, key=lambda own: (len(own) * (2 if own & current else 1), not own & current))
    ring_seconds = 16 * PARAMETERS * 2 * (len(present) - 1) / max(len(present), 1) / (1e9 * wan_gbits)
    return set(present) if len(present) * STEP / max(STEP, ring_seconds) > len(best) else best


def smoothed(curve):
    """Averages each three neighbors of a list of (seconds, loss), so that one lucky snapshot does not decide."""
    return [tuple(map(statistics.mean, zip(*curve[at:at + 3]))) for at in range(len(curve) - 2)]


def seconds_to_same_loss(curves, seconds):
    """Returns the lowest loss that all curves reach within `seconds`, and when each of them first does."""
    curves = {name: smoothed([point for point in curve if point[0] <= seconds]) for name, curve in curves.items()}
    target = max(min(loss for _, loss in curve) for curve in curves.values())
    return target, {name: next(at for at, loss in curve if loss <= target) for name, curve in curves.items()}
