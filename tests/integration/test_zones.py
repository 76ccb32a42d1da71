#!/usr/bin/env python3
"""Traffic between zones is billed: it counts toward the budget and shows in the status."""
import contextlib
import urllib.error
import urllib.request

from lib.ensemble import Ensemble, check, main, manifest

LEARNERS = 3


def in_zone(zone):
    return ("env", "-u", "DILOCO_SITE") if zone is None else ("env", f"DILOCO_SITE={zone}")


@contextlib.contextmanager
def running(build, own, zones, label="", shards=1, **sync):
    job = manifest("unused")
    job["spec"].update(training={"tokenBudget": "1T"}, sync={"warmup": {"steps": 0}, **sync}, syncer={"shards": shards},
                       learners={"pools": [{"name": "p", "replicas": LEARNERS, **({"site": label} if label else {})}]})
    with Ensemble(build, job, text=False) as e:
        for shard in range(shards):
            e.start_syncer(shard, prefix=in_zone(own))
        for one in range(LEARNERS):
            e.start(f"learner-{one}", [*in_zone(zones[one % len(zones)]), "DILOCO_JOB=test",
                                       f"DILOCO_ENDPOINTS={e.endpoints()}", f"DILOCO_TOKEN={e.token}",
                                       e.bin.parent / "tools/weightless", one, 1, 0.5])
        e.wait(lambda: all(e.learner(one)["step"] > 1 for one in range(LEARNERS)), 60, "all learners")
        yield e


def billed(e, shard=0):
    return "".join(site["site"] for site in e.status(shard).get("sites", []) if site["billedBytesPerHour"] > 0)


def tell(e, table, shard=0, token=None):
    """Returns the HTTP status of the operator's order."""
    request = urllib.request.Request(f"http://{e.addresses[shard]}/zones?table={table}", method="POST",
                                     headers={"Authorization": f"Bearer {token or e.token}"})
    try:
        with urllib.request.urlopen(request, timeout=30) as answer:
            return answer.status
    except urllib.error.HTTPError as error:
        return error.code


def test_the_budget_covers_a_zone_without_the_syncer(build):
    with running(build, "a", "b", trafficBudget=0.1) as e:
        e.wait(lambda: e.status()["tuning"].get("limit") == "budget", 60, "the budget's interval")
        check(billed(e) == "b", e.status())


def test_only_traffic_between_zones_is_billed(build):
    for own, zones, label, expected in (("a", "a", "", ""), ("a", "abc", "", "bc"), ("a", "b", "", "b"),
                                        (None, "a", "", ""), (None, "ab", "", "ab"), ("", "a", "", "a"),
                                        ("a", [""], "", "home"), ("a", "ax", "x", "x")):
        with running(build, own, zones, label) as e:
            check(billed(e) == expected, f"{own}, {zones}: {e.status()}")


def test_the_operators_zones_decide_which_shards_are_billed(build):
    with running(build, "", [""], shards=2, trafficBudget=0.1) as e:
        def limits():
            return [e.status(shard)["tuning"].get("limit") == "budget" for shard in range(2)]

        e.wait(lambda: limits() == [True, True], 60, "the budget, while the zones are unknown")
        check(tell(e, "east:a:b") == 409 and tell(e, "east:a:a", token="wrong") == 401, "a bad order was taken")
        untold = e.status()["zonesDigest"]
        longest = ",".join(f"{zone:063}" for zone in range(26)) + f":{'z' * 64}:{'z' * 1024}"
        check(tell(e, longest) == 202, "the longest table was refused")
        e.wait(lambda: billed(e) == "", 60, "an end of the bill")
        for shard in range(2):
            check(tell(e, "east,west:ab:aaa", shard) == 202, "the order was refused")
        e.wait(lambda: e.status(0)["zonesDigest"] == e.status(1)["zonesDigest"] != untold, 60, "both tables")
        e.wait(lambda: limits() == [False, True], 60, "the budget on the far shard only")
        check([billed(e, 0), billed(e, 1)] == ["", "east"] and e.learner(0)["site"] == "east", e.status(1))
        check(e.status(0)["sites"][0]["bytesOut"] > 0, "the near shard is missing from the site's sums")
        near, far = (e.metrics(shard)["diloco_billed_bytes_per_hour"] for shard in range(2))
        check(near == 0 < far, f"the metrics are {near} and {far}")


if __name__ == "__main__":
    main([test_the_budget_covers_a_zone_without_the_syncer, test_only_traffic_between_zones_is_billed,
          test_the_operators_zones_decide_which_shards_are_billed])
