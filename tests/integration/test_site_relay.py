#!/usr/bin/env python3
"""The learners of a site share their updates and pushes through a relay, and do without it when it is away."""
import array
import contextlib
import json
import pathlib
import sqlite3
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
from lib.ensemble import check, main, wait  # noqa: E402
from lib.program import LARGE  # noqa: E402
from lib.relay import Relay  # noqa: E402
from lib.sites import Home  # noqa: E402
from test_sites import PROGRAM, free_address, get, job  # noqa: E402

SCRIPT = ["--", *PROGRAM, "large"]
FRAGMENT_BYTES, DELTA_BYTES = 4 * 65536, 132 * 256


def large_job(shards):
    made = job(interval=16, compression="int4", broadcastCompression="int4", finishSeconds=60)
    made["spec"]["syncer"]["shards"] = shards
    return made


def check_models(home, learners):
    """All learners end with the home learner's bits, and weights that none of them trained are as they began."""
    ends = [json.loads(path.read_text())["tensors"] for path in home.folder.glob("*/*.[0-9]*.json")]
    check(len(ends) == learners and all(end == ends[0] for end in ends), f"{len(ends)} learners ended, or they differ")
    for values in (array.array("f", bytes.fromhex(text)) for text in ends[0].values()):
        check(values[0] != LARGE["value"] and set(values[LARGE["moved"]:]) == {LARGE["value"]}, "wrong weights moved")


def test_updates_and_joins_cross_the_link_once(build):
    with Home(build, large_job(shards=2)) as home:
        home.listen(*SCRIPT)
        home.await_merge(0)
        home.invite("lab", "--learners", 3)
        home.join("lab", "--learners", "3", *SCRIPT)
        for number in (500, 501, 502):
            home.await_merge(number)
        home.ask("kill", "lab", "learner", 501)
        wait(lambda: home.learner(501)["uid"].endswith(".2"), 60, "the replacement")
        home.await_merge(501)
        for _ in range(6):  # So that the unshared pushes of the start and the end weigh little.
            await_sums(home, 3)
        home.finish("lab")
        check_models(home, 4)
        status = json.loads(home.read("run/report.json"))["status"]
        sent = next(site["bytesOut"] for site in status["sites"] if site["site"] == "lab")
        # Without the relay it is four models and three of each delta.
        most = 2 * 4 * FRAGMENT_BYTES + 1.5 * status["round"] * DELTA_BYTES
        check(4 * FRAGMENT_BYTES < sent < most, f"the site was sent {sent} bytes in {status['round']} rounds")
        pushed = next(site["bytesIn"] for site in status["sites"] if site["site"] == "lab")
        count = "SELECT count(*) FROM participants WHERE learner >= 500"
        merged = sum(rows(home, count, shard)[0][0] for shard in (0, 1))
        check(0 < pushed < 0.75 * merged * DELTA_BYTES, f"the site sent {pushed} bytes for {merged} pushes")


def rows(home, query, shard=0):
    uri = f"file:{home.folder}/run/state/shard-{shard}/tape.db?mode=ro"
    with contextlib.closing(sqlite3.connect(uri, uri=True)) as tape:
        return tape.execute(query).fetchall()


def await_sums(home, learners):
    """Waits for three more versions that were each made with one sum of so many learners."""
    query = f"SELECT 1 FROM participants WHERE sum > 0 GROUP BY fragment, version, sum HAVING count(*) = {learners}"
    before = len(rows(home, query))
    wait(lambda: len(rows(home, query)) >= before + 3, 90, f"sums of {learners} pushes")


def test_a_site_pushes_one_sum_and_the_run_replays(build):
    """The built-in trainer, through the loss of a learner and of the relay."""
    made = job(interval=8, fragments=1, warmup={"steps": 0}, finishSeconds=60)
    made["spec"]["syncer"] = {"shards": 1, "keepPushes": True}
    made["spec"]["training"]["model"] |= {"width": 48, "heads": 3, "layers": 1}
    with Home(build, made) as home:
        home.listen()
        home.await_merge(0)
        link, address = Relay(home.address), free_address()
        home.callback(link.close)
        home.invite("lab", "--learners", 3, "--url", link.address)
        relay = home.start_relay("lab", address)
        home.join("lab", "--learners", "3", "--url", home.address, prefix=["env", f"DILOCO_RELAY=wss://{address}"])
        await_sums(home, 3)
        home.ask("kill", "lab", "learner", 501)
        wait(lambda: home.learner(501)["uid"].endswith(".2"), 60, "the replacement")
        await_sums(home, 3)
        relay.kill()
        relay.wait()
        home.start_relay("lab", address)
        await_sums(home, 3)
        home.finish("lab")
        check(not rows(home, "SELECT * FROM coverage_faults"), "data were lost or counted twice")
        twice = "SELECT 1 FROM participants GROUP BY uid, nonce, fragment, base_version HAVING count(*) > 1"
        check(not rows(home, twice),
              "work was merged twice")
        spreads = {character for spread, in rows(home, "SELECT spread FROM participants") for character in spread}
        check("!" < max(spreads) <= "0", f"the spreads {spreads} are not those of three different pushes")
        for options in ((), ("--verify-only",)):
            home.ask("replay", "run", "--quiet", *options)


def test_learners_outlast_their_relay_and_return_to_it(build):
    with Home(build, large_job(shards=1)) as home:
        home.listen(*SCRIPT)
        home.await_merge(0)
        link, address = Relay(home.address), free_address()  # Only the relay uses this link.
        home.callback(link.close)
        home.invite("lab", "--learners", 2, "--url", link.address)
        relay = home.start_relay("lab", address)
        home.join("lab", "--url", home.address, *SCRIPT, prefix=["env", f"DILOCO_RELAY=wss://{address}"])
        home.await_merge(500)
        wait(lambda: link.bytes > 3 * DELTA_BYTES, 60, "updates through the relay")
        uid = home.learner(500)["uid"]

        relay.kill()
        relay.wait()
        wait(lambda: "connected directly" in home.read("lab/logs/learner-500.log"), 60, "a direct connection")
        home.await_merge(500)

        home.start_relay("lab", address)
        wait(lambda: "relay is back" in home.read("lab/logs/learner-500.log"), 60, "the learner's return")
        before = link.bytes
        wait(lambda: link.bytes > before + 6 * DELTA_BYTES, 60, "updates through the new relay")
        home.await_merge(500)
        check(home.learner(500)["uid"] == uid, "the learner was restarted")
        home.finish("lab")
        check_models(home, 2)


def test_the_relay_resumes_a_session_that_is_cut(build):
    with Home(build, large_job(shards=1)) as home:
        home.listen("--log-level", "debug", *SCRIPT)
        home.await_merge(0)
        link, address = Relay(home.address), free_address()
        home.callback(link.close)
        link.limit = 1.5 * FRAGMENT_BYTES
        home.invite("lab", "--learners", 2, "--url", link.address)
        home.start_relay("lab", address)
        home.join("lab", "--url", home.address, *SCRIPT, prefix=["env", f"DILOCO_RELAY=wss://{address}"])
        wait(lambda: home.read("run/logs/syncer-0.log").count("resumed learner=500") > 1, 120, "two resumptions")
        link.limit = float("inf")
        home.await_merge(500)
        home.finish("lab")
        check_models(home, 2)


def test_machines_find_one_relay_and_replace_it(build):
    with Home(build, large_job(shards=2)) as home:
        home.listen(*SCRIPT)
        home.await_merge(0)
        home.invite("lab", "--learners", 3)
        for number, name in enumerate("abc", 500):
            home.join("lab", *SCRIPT, name=name)
            home.await_merge(number)
        await_sums(home, 3)
        check("relay is on this machine" in home.read("a.out"), "the first machine does not have the relay")
        check("siteRelay" not in home.status(), "others see the site's address")
        uids = [home.learner(number)["uid"] for number in (501, 502)]
        home.processes["a"].terminate()
        home.await_exit("a", 5, "has left")
        await_sums(home, 2)
        check([home.learner(number)["uid"] for number in (501, 502)] == uids, "a learner was restarted")
        home.finish("b", "c")
        check_models(home, 3)


def test_a_machine_avoids_a_relay_without_the_sites_key(build):
    """The first offer is the address of the gateway, which has the job's key."""
    with Home(build, large_job(shards=1)) as home:
        home.listen(*SCRIPT)
        home.await_merge(0)
        token = home.invite("lab", "--learners", 3)
        impostor = Relay(home.address)
        home.callback(impostor.close)
        home.request(0, f"/status?holder=1&learners=1&first=500&relay={impostor.address}", token=token)
        home.join("lab", "--learners", "2", *SCRIPT)
        await_sums(home, 2)
        check(0 < impostor.bytes < FRAGMENT_BYTES, f"{impostor.bytes} bytes have passed the impostor")
        home.finish("lab")
        check_models(home, 3)


def test_machines_share_the_next_relay_if_the_oldest_is_unreachable(build):
    with Home(build, large_job(shards=1)) as home:
        home.listen(*SCRIPT)
        home.await_merge(0)
        token, nowhere = home.invite("lab", "--learners", 3), free_address()

        def keep_offering():
            return home.request(0, f"/status?holder=1&learners=1&first=500&relay={nowhere}", token=token)

        keep_offering()
        for name in "ab":
            home.join("lab", *SCRIPT, name=name)
        wait(lambda: keep_offering() and rows(home, "SELECT 1 FROM participants WHERE sum > 0"), 90, "a sum", 0.5)
        for name in "ab":
            check(f"the relay at {nowhere} is unreachable" in home.read(f"{name}.out"), f"{name} names no address")
        home.finish("a", "b")


def test_a_relay_is_split_by_shard(build):
    """The first part has no memory for shard 1, so only the second can add its pushes up."""
    with Home(build, large_job(shards=2)) as home:
        home.listen(*SCRIPT)
        home.await_merge(0)
        home.invite("lab", "--learners", 2)
        addresses = [free_address(), free_address()]
        parts = "DILOCO_RELAY_PARTS=" + ",".join(f"wss://{address}" for address in addresses)
        second, _ = (home.start_relay("lab", addresses[n], prefix=["env", parts, f"DILOCO_SHARD={n}"]) for n in (1, 0))
        home.join("lab", "--learners", "2", *SCRIPT, prefix=["env", f"DILOCO_RELAY=wss://{addresses[0]}"])
        await_sums(home, 2)
        wait(lambda: rows(home, "SELECT 1 FROM participants WHERE sum > 0", 1), 90, "a sum for shard 1")
        second.kill()
        wait(lambda: "relay lacks memory" in home.status(1).get("warning", ""), 90, "the warning")
        home.await_merge(500)
        home.finish("lab")
        check_models(home, 3)


def test_a_lone_learner_has_no_relay_port(build):
    with Home(build, large_job(shards=1)) as home:
        home.listen(*SCRIPT)
        home.invite("lab")
        home.write_secret("lab")
        status = free_address()
        home.start("relay", ["env", "DILOCO_RELAY_LISTEN=127.0.0.1:0", f"{home.diloco}-relay", "secret", status])
        wait(lambda: json.loads(get(status, "/status")[1])["relay"]["home"] == "connected", 30, "the relay")
        check("relaying updates" not in home.read("relay.out"), "it listens for learners")


if __name__ == "__main__":
    main([test_updates_and_joins_cross_the_link_once, test_a_site_pushes_one_sum_and_the_run_replays,
          test_learners_outlast_their_relay_and_return_to_it,
          test_the_relay_resumes_a_session_that_is_cut, test_a_lone_learner_has_no_relay_port,
          test_machines_find_one_relay_and_replace_it, test_a_machine_avoids_a_relay_without_the_sites_key,
          test_machines_share_the_next_relay_if_the_oldest_is_unreachable, test_a_relay_is_split_by_shard])
