#!/usr/bin/env python3
"""Traffic between zones is billed: it counts toward the budget and shows in the status."""
import contextlib

from lib.ensemble import Ensemble, check, main, manifest

LEARNERS = 3


@contextlib.contextmanager
def running(build, own, zones, label="", **sync):
    job = manifest("unused")
    job["spec"].update(training={"tokenBudget": "1T"}, sync={"warmup": {"steps": 0}, **sync},
                       learners={"pools": [{"name": "p", "replicas": LEARNERS, **({"site": label} if label else {})}]})
    with Ensemble(build, job, text=False) as e:
        e.start_syncer(prefix=("env", f"DILOCO_SITE={own}"))
        for one in range(LEARNERS):
            e.start(f"learner-{one}", ["env", "DILOCO_JOB=test", f"DILOCO_ENDPOINTS={e.endpoints()}",
                                       f"DILOCO_TOKEN={e.token}", f"DILOCO_SITE={zones[one % len(zones)]}",
                                       e.bin.parent / "tools/weightless", one, 1, 0.5])
        e.wait(lambda: all(e.learner(one)["step"] > 1 for one in range(LEARNERS)), 60, "all learners")
        yield e


def billed(e):
    return "".join(site["site"] for site in e.status().get("sites", []) if site["billedBytesPerHour"] > 0)


def test_the_budget_covers_a_zone_without_the_syncer(build):
    with running(build, "a", "b", trafficBudget=0.1) as e:
        e.wait(lambda: e.status()["tuning"].get("limit") == "budget", 60, "the budget's interval")
        check(billed(e) == "b", e.status())


def test_only_traffic_between_zones_is_billed(build):
    for own, zones, label, expected in (("a", "a", "", ""), ("a", "abc", "", "bc"), ("a", "b", "", "b"),
                                        ("", "a", "", ""), ("", "ab", "", "ab"), ("a", [""], "", ""),
                                        ("a", "ax", "x", "")):
        with running(build, own, zones, label) as e:
            check(billed(e) == expected, f"{own}, {zones}: {e.status()}")


if __name__ == "__main__":
    main([test_the_budget_covers_a_zone_without_the_syncer, test_only_traffic_between_zones_is_billed])
