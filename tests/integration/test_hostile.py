#!/usr/bin/env python3
"""Connected learners that send what no honest one would: the syncer ends their connections and goes on with the others.

    test_hostile.py --build DIR [TEST...]      HOSTILE_SECONDS=N: send random messages for so long, not
                                               only some thousands"""
import json
import os
import pathlib
import random
import socket
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent / "lib"))
import client as c  # noqa: E402
from client import Closed, Learner, drive  # noqa: E402
from ensemble import TEXT, Ensemble, check, main, manifest, stretched  # noqa: E402
from liar import job_tensors  # noqa: E402
from scripted import JOB, constant, delta, expect_refusal, first, job, learner, seeded  # noqa: E402

SEED = int(os.environ.get("HOSTILE_SEED", "1"))
SECONDS = float(os.environ.get("HOSTILE_SECONDS", "0"))
MESSAGES = 4000


def goes_on(e, honest, what):
    """The honest learners' rounds are merged, and the process lives."""
    process = e.processes["syncer-0"]
    before = e.status()["round"] if process.poll() is None else 0
    drive(honest, lambda: process.poll() is not None or e.status()["round"] > before + 2, 20, f"rounds after {what}")
    check(process.poll() is None, f"{what}: the syncer ended with {process.poll()}")


def test_a_push_taken_back_ends_the_connection(build):
    """PUSH, PUSH_NONE and PUSH of one round, then the chunks of the first."""
    with Ensemble(build, job(quorum=2)) as e:
        e.start_syncers()
        honest = seeded(e, delta=lambda fragment: None)  # With two to wait for, the round stays open.
        liar = learner(e, delta=lambda fragment: None)
        drive([honest, liar], lambda: liar.has_all() and liar.pulls, 20, "a pull")
        pull = liar.pulls.pop()
        values = dict(steps=1, step=1, tokens=32, base_version=pull["version"])
        taken_back = liar.announce(pull, delta(0.5), c.INT8, **values)
        liar.send(c.PUSH_NONE, round=pull["round"], fragment=pull["fragment"], reason=12)
        try:
            liar.announce(pull, delta(0.5), c.INT8, **values)
            liar.chunk(taken_back, 0, delta(0.5))
        except OSError:
            pass  # Closed already.
        drive([liar], lambda: liar.closed is not None, 10, "the end of the connection", train=False)
        honest.delta = lambda fragment: delta(0.5)
        goes_on(e, [honest, learner(e)], "a push that was taken back")
        check("while pushing it" in e.log("syncer-0"), "the log says what was wrong")


def test_claims_do_not_finish_the_job(build):
    """2^62 tokens in HELLO, META or PUSH are not counted, and the learner is named."""
    with Ensemble(build, job()) as e:
        e.start_syncers()
        honest = seeded(e)
        much = 2**61
        liars = [learner(e, hello={"tokens": much, "step": 5}), learner(e), learner(e)]
        drive([honest, *liars], lambda: all(one.has_all() for one in liars), 20, "their state")
        liars[1].meta(2**36, much, [(f, v, 0, 1, 32) for f, v in sorted(liars[1].versions.items())])
        liars[2].delta = lambda fragment: None
        drive([honest, *liars], lambda: liars[2].pulls, 20, "a pull")
        liars[2].push_round(liars[2].pulls.pop(), delta(0.5), step=10**6, tokens=much)
        goes_on(e, [honest], "claims")
        check(e.status()["tokens"] < 10**7, f"{e.status()['tokens']} tokens are counted")
        check("claim not counted learner=1" in e.log("syncer-0"), "the liar is named")


def ends_alone(e, honest, liar, why):
    """The liar's connection ends, the log says why, and the others go on."""
    drive([honest, liar], lambda: liar.closed is not None, 20, f"the end of the connection: {why}")
    check(why in e.log("syncer-0"), f"the log does not say {why!r}")
    goes_on(e, [honest], why)


def test_the_first_learner_does_not_choose_the_tensors(build):
    """The others are built-in trainers, whose tensors follow from the manifest."""
    with Ensemble(build, manifest(TEXT, JOB, training={"tokenBudget": 10**9}, sync={"fragments": 2}, learners={"replicas": 3})) as e:
        e.start_syncers()
        liar = learner(e, hello={"learner": 2})
        drive([liar], lambda: "seeding from learner=2" in e.log("syncer-0"), 20, "the liar's turn")
        for n in range(2):
            e.start_learner(n, extra=("--step-seconds", 0.01))
        e.wait(lambda: e.status()["round"] > 4, 60, "rounds of the others")
        liar.close()


def test_an_evaluator_that_comes_first_stays(build):
    """Its tensors are those of the learners that come after it, and it gives no first state."""
    with Ensemble(build, manifest(TEXT, JOB, training={"tokenBudget": 10**9}, sync={"fragments": 2}, learners={"replicas": 1})) as e:
        e.start_syncers()
        e.start_evaluator()
        e.wait(lambda: "role=evaluator" in e.log("syncer-0"), 30, "the evaluator")
        e.start_learner(0, extra=("--step-seconds", 0.01))
        e.wait(lambda: e.status()["round"] > 2, 60, "rounds")
        check("left " not in e.log("syncer-0"), "nobody was turned away")


def test_a_model_beyond_the_syncers_size_waits_and_is_reported(build):
    with Ensemble(build, job()) as e:
        e.start_syncer(prefix=("env", "DILOCO_PARAMETERS_MAX=1000000"))
        expect_refusal(e, "busy", "sizing the syncers", tensors=[("a", [2**20, 2**19]), ("b", [2**20, 2**19])], learner=0)
        check(e.status()["parameters"] == 2**40, f"the syncer reports {e.status()['parameters']} parameters")
        check(not e.status().get("warning"), f"waiting is reported as trouble: {e.status().get('warning')}")


def test_most_learners_choose_the_tensors_of_their_own_trainer(build):
    """One that comes first with others and keeps its connection is outvoted. Terabytes of them are refused at once."""
    with Ensemble(build, job(learners={"replicas": 3, "max": 8})) as e:
        e.start_syncers()
        expect_refusal(e, "layout", "GB of memory", tensors=[("a", [2**20, 2**19]), ("b", [2**20, 2**19])], learner=6)
        liar = Learner(e.addresses[0], e.token, JOB, [("a", [2**12, 2**12]), ("b", [2**12, 2**12])], hello={"learner": 7})
        expect_refusal(e, "busy", "dimension", learner=0)
        expect_refusal(e, "busy", "dimension", learner=0)  # Asking again makes no second vote.
        honest = [learner(e, hello={"learner": n}) for n in (1, 2)]
        drive([liar, *honest], honest[0].has_all, 20, "a first state")
        check(liar.closed is not None, "the other one had to go")
        goes_on(e, honest, "tensors that most do not have")
        expect_refusal(e, "layout", "dimension", tensors=[("a", [4, 256]), ("b", [4, 256])], learner=5)


def test_an_open_job_begins_with_its_owners_learner(build):
    """Liars may be most of the learners, and come long before it."""
    with Ensemble(build, job(trust="open", learners={"replicas": 3, "max": 8})) as e:
        e.start_syncers()
        liars = [Learner(e.addresses[0], e.token, JOB, [("a", [8, 8]), ("b", [8, 8])], hello={"learner": n}) for n in (1, 2)]
        drive(liars, lambda: "learner 0 brings" in e.status()["message"], 20, "the syncer to say whom it waits for")
        expect_refusal(e, "busy", "dimension", learner=3)
        owner = learner(e, hello={"learner": 0})
        drive([*liars, owner], owner.has_all, 20, "a first state")
        check([first(owner.values[f]) for f in (0, 1)] == [1.0, 2.0], "it is the owner's")
        check(all(liar.closed is not None for liar in liars), "the others had to go")


def test_nobody_begins_with_huge_values(build):
    with Ensemble(build, job(learners={"replicas": 3, "max": 8})) as e:
        e.start_syncers()
        liar = learner(e, seed=lambda fragment: constant(1e9))
        honest = learner(e)
        drive([liar, honest], honest.has_all, 20, "a first state")
        check([first(honest.values[f]) for f in (0, 1)] == [1.0, 2.0], "it is the honest one's")
        check("far too large" in e.log("syncer-0"), "the log says why")


def test_learners_begin_no_checkpoints(build):
    """A marker with the highest id there is would be the last one."""
    with Ensemble(build, job()) as e:
        e.start_syncers()
        honest, liar = seeded(e), learner(e)
        drive([honest, liar], liar.has_all, 20, "its state")
        liar.send(c.MARKER, id=2**64 - 1, proof="0" * 64, step=1, tokens=1)
        ends_alone(e, honest, liar, "no syncer has begun this checkpoint")
        e.post("/checkpoint")
        drive([honest], lambda: json.loads(e.get("/checkpoints"))["checkpoints"], 20, "a checkpoint after that")


def test_nobody_takes_the_data_away(build):
    """Steps of 16 million sequences, which nobody makes: what is leased stays within what can be trained."""
    with Ensemble(build, job()) as e:
        e.start_syncers()
        honest, liar = seeded(e), learner(e)
        drive([honest, liar], liar.has_all, 20, "its state")
        for _ in range(50):
            liar.send(c.LEASE_REQUEST, last=0, batch=2**24, want=1)
        drive([honest, liar], lambda: "less data than asked for learner=1" in e.log("syncer-0"), 20, "the warning")
        goes_on(e, [honest], "requests for data")
        check(e.status()["data"]["leased"] < 10**8, f"{e.status()['data']}")


def test_the_tape_grows_with_the_rounds(build):
    """Entries as fast as the connection takes them: soon no more are taken, over a new connection either."""
    entries = [dict(seq=n + 1, step=1, fragment=0, a=1, b=1, c=1, kind="apply", text="x" * 100) for n in range(64)]
    with Ensemble(build, job()) as e:
        e.start_syncers()
        honest = seeded(e)
        for life in range(2):
            liar = learner(e, hello={"learner": 5})
            position = 1
            while liar.closed is None and position < 200000:
                try:
                    liar.send(c.TAPE, position=position, nonce=liar.nonce, uid=liar.uid, entries=entries)
                except OSError:
                    break
                position += len(entries)
                if position % 6400 == 1:
                    liar.handle()
                    honest.handle()
                    honest.train()
            check(position < (200000 if life == 0 else 30000), f"{position} entries were taken")
            liar.close()
        check("more entries of the tape than the rounds explain" in e.log("syncer-0"), "the log does not say why")
        goes_on(e, [honest], "a long tape")


def test_the_log_stays_short(build):
    """Each of these messages is worth a line when it comes once."""
    with Ensemble(build, job()) as e:
        e.start_syncers()
        honest, liar = seeded(e), learner(e)
        drive([honest, liar], liar.has_all, 20, "its state")
        begun = time.monotonic()
        for n in range(2000):
            liar.send(c.LEASE_REQUEST, last=2**40, batch=1, want=1)
            liar.announce({"round": 1, "fragment": 7, "version": 1}, b"short", c.INT8)
            if n % 100 == 0:
                liar.handle()
                honest.handle()
                honest.train()
        goes_on(e, [honest], "messages that fill the log")
        most = 20 * (2 + (time.monotonic() - begun) / 10)  # DL_LOG_FEW in common/log.h.
        for what in ("data lost learner=", "push refused learner="):
            check(0 < e.log("syncer-0").count(what) <= most, f"{e.log('syncer-0').count(what)} lines with {what!r}")


def test_a_connection_becomes_a_websocket_or_nothing(build):
    """libwebsockets speaks HTTP/2, too."""
    with Ensemble(build, job()) as e:
        e.start_syncers()
        host, port = e.addresses[0].split(":")
        with socket.create_connection((host, int(port)), timeout=stretched(20)) as raw:
            raw.sendall(c.upgrade_head(host, token=e.token, upgrade=(
                "Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AAMAAABkAAQCAAAAAAIAAAAA")))
            answer = raw.recv(1000)
        check(b" 400 " in answer.split(b"\r\n")[0], f"{answer}")
        goes_on(e, [seeded(e)], "another protocol")


def test_a_learner_of_one_shard_alone_stops_nothing(build):
    """It is connected to shard 1 only. There it claims to have trained what nobody can, and keeps the markers of
    checkpoints to itself."""
    spec = manifest(TEXT, training={"tokenBudget": 10**9}, syncer={"shards": 2}, learners={"replicas": 3}, sync={"timeoutSeconds": 20})
    with Ensemble(build, spec) as e:
        e.start_syncers()
        for n in range(2):
            e.start_learner(n, extra=("--step-seconds", 0.01))
        e.wait(lambda: min(e.status(shard)["round"] for shard in range(2)) > 4, 60, "rounds of both shards")
        liar = Learner(e.addresses[1], e.token, "test", job_tensors(e), hello={"learner": 2, "shard": 1, "step": 5, "tokens": 2**50})
        drive([liar], liar.has_all, 20, "its state", train=False)
        liar.meta(2**36, 2**60, [(f, v, 0, 1, 32) for f, v in sorted(liar.versions.items())])
        e.post("/checkpoint")
        before = [e.status(shard)["round"] for shard in range(2)]

        def goes_on_everywhere():
            made = [json.loads(e.get("/checkpoints", shard))["checkpoints"] for shard in range(2)]
            return all(made) and all(one["state"] != "saving" for shard in made for one in shard) and \
                all(e.status(shard)["round"] > before[shard] + 10 for shard in range(2))
        drive([liar], goes_on_everywhere, 30, "rounds and a checkpoint of both shards", train=False)
        tokens = [e.status(shard)["tokens"] for shard in range(2)]
        check(max(tokens) < 3 * min(tokens) + 10**5, f"the shards count {tokens} tokens")
        check(liar.closed is None, "it was there all the time")


def test_a_diverged_learner_changes_nothing(build):
    """One of three at a rate far too high, with a quorum of one: its pushes are refused, all say so,
    and it begins anew."""
    with Ensemble(build, manifest(TEXT, training={"tokenBudget": 10**9, "evaluationSeconds": 0.3}, learners={"replicas": 3})) as e:
        e.start_syncer()
        honest = e.job_file
        for n in range(3):
            if n == 2:
                # A fragment's very first push has nothing to be compared with, and may only be clipped.
                e.wait(lambda: e.status()["round"] > 16, 60, "merges of every fragment")
                e.job_file = e.folder / "diverged.json"
                e.job["spec"]["training"]["innerOptimizer"]["learningRate"] = 10
                e.job_file.write_text(json.dumps(e.job))
            e.start_learner(n, extra=("--step-seconds", 0.01, "--settings", "manifest"))
        e.job_file = honest
        e.start_evaluator()
        e.wait(lambda: "pushes of learner 2 are refused" in e.status().get("warning", ""), 60, "a warning")
        e.wait(lambda: "beginning anew" in e.log("learner-2"), 60, "the learner to begin anew")
        e.wait(lambda: e.status()["validation"]["last"]["loss"] < 2, 60, "a model that learns")
        check(e.learner(2)["pushesMerged"] == 0, "nothing of it is merged")
        check(all(e.learner(n)["pushesRefused"] == 0 for n in (0, 1)), "nothing of the others is refused")


def test_a_diverged_learner_that_comes_first_does_bounded_harm(build):
    """It brings the initial weights and is in the first round, when no baseline exists and a push may get through."""
    spec = manifest(TEXT, training={"tokenBudget": 10**9, "evaluationSeconds": 0.3}, learners={"replicas": 3})
    with Ensemble(build, spec) as e:
        e.start_syncer()
        honest, e.job_file = e.job_file, e.folder / "diverged.json"
        e.job["spec"]["training"]["innerOptimizer"]["learningRate"] = 10
        e.job_file.write_text(json.dumps(e.job))
        for n in (2, 0, 1):
            e.start_learner(n, extra=("--step-seconds", 0.01, "--settings", "manifest"))
            e.wait(lambda: e.learner(2), 60, "the diverged learner")
            e.job_file = honest
        e.start_evaluator()
        e.wait(lambda: "pushes of learner 2 are refused" in e.status().get("warning", ""), 60, "a warning")
        e.wait(lambda: e.status()["validation"]["last"]["loss"] < 2, 60, "a model that learns")
        check(all(e.learner(n)["pushesRefused"] == 0 for n in (0, 1)), "nothing of the others is refused")


class Babbler:
    """Sends valid messages with arbitrary content, as well as it can towards what the syncer has asked for."""

    def __init__(self, e, chance):
        self.e, self.chance, self.one = e, chance, None
        self.pulls, self.transfers, self.sent = [], [], 0

    def number(self, *hints):
        return self.chance.choice([0, 1, 2, 3, self.chance.randrange(100), 2**31, 2**32 - 1, 2**62, *hints, *hints])

    def fields(self, kind):
        chance = self.chance
        pull = chance.choice(self.pulls) if self.pulls else {"round": 1, "fragment": 0, "version": 1}
        if chance.random() < 0.7 and kind == c.PUSH:
            step = chance.randrange(1, 100)
            return dict(transfer=chance.randrange(1, 2**60), round=pull["round"], fragment=pull["fragment"], base_version=pull["version"],
                        step=step, steps=chance.randrange(1, step + 1), tokens=32, codec=c.INT8, bytes=len(delta(0.5)))
        hints = {"round": pull["round"], "fragment": pull["fragment"], "base_version": pull["version"], "version": pull["version"],
                 "bytes": len(delta(0.5)), "codec": c.INT8}
        values = {}
        for name, code in c.FIELDS[kind]:
            if code == "s":
                values[name] = chance.choice(["", "a", "\"", "x" * 200, "ü" * 20, "%s%n", "\n"])
            elif code == "F":
                values[name] = [(f, self.number(1), self.number(), min(self.number(), 2**32 - 1), self.number())
                                for f in chance.choice([[], [0, 1], [0], [1, 0, 0], range(40)])]
            elif code == "E":
                values[name] = [dict(seq=i + 1, step=1, fragment=0, a=self.number(), b=1, c=1, kind="apply", text="'; --")
                                for i in range(chance.choice([1, 3]))]
            elif code == "T":
                values[name] = b"\1\0"
            elif code in "fd":
                values[name] = chance.choice([0.0, 1e30, -1.0, float("nan"), float("inf")])
            else:
                most = {"B": 15, "H": 2**16 - 1, "i": 7, "I": 2**32 - 1, "Q": 2**64 - 1}[code]
                values[name] = min(self.number(hints.get(name, 1)), most)
        return values

    def hear(self):
        while self.one.has_data(0):
            name, fields = self.one.receive(heartbeats=True)  # Else it waits for what follows one.
            if name == "pull":
                self.pulls = self.pulls[-3:] + [fields]

    def act(self):
        if self.one is None:
            self.one = learner(self.e, timeout=5)
            self.transfers = []
        chance, one = self.chance, self.one
        if self.transfers and chance.random() < 0.5:
            transfer, at = chance.choice(self.transfers)
            data = delta(0.5)
            size = chance.choice([len(data), 260, 520, 100, 260])
            one.chunk(transfer, at if chance.random() < 0.95 else 7, data[at:at + size] or b"x")
            self.transfers.remove((transfer, at))
            if at + size < len(data):
                self.transfers.append((transfer, at + size))
        else:
            kind = chance.choice([c.META, c.PUSH, c.PUSH, c.PUSH, c.PUSH_NONE, c.HEARTBEAT, c.TAPE, c.LEASE_REQUEST, c.MARKER, c.HELD,
                                  c.RECOVERED, c.META, chance.randrange(1, 22)])
            if kind in (c.HELLO, c.CHUNK) and chance.random() < 0.9:
                return
            values = self.fields(kind) if kind != c.CHUNK else None
            if kind == c.CHUNK:
                one.chunk(chance.randrange(9), 0, b"nothing")
            else:
                one.send(kind, **values)
            if kind == c.PUSH and values["codec"] == c.INT8:
                self.transfers = self.transfers[-3:] + [(values["transfer"], 0)]
        self.sent += 1
        self.hear()

    def babble(self):
        try:
            self.act()
        except (Closed, OSError, c.Denied, AssertionError):
            if self.one is not None:
                self.one.close()
            self.one = None


def lines_of(e, one):
    return [line for line in e.log("syncer-0").splitlines() if f"uid={one.uid} " in line][-3:]


def test_random_messages_end_connections_only(build):
    lasting = job(learners={"min": 1, "max": 4, "replicas": 1})
    lasting["spec"]["training"]["tokenBudget"] = 10**12
    lasting["spec"]["sync"]["timeoutSeconds"] = 60  # Between two lies there is little time for the honest one.
    with Ensemble(build, lasting) as e:
        e.start_syncers()
        honest = seeded(e, hello={"learner": 3})
        babbler = Babbler(e, random.Random(SEED))
        process = e.processes["syncer-0"]
        end = time.monotonic() + (SECONDS or 40)
        heard = 0.0
        while process.poll() is None and time.monotonic() < end and (SECONDS or babbler.sent < MESSAGES):
            babbler.babble()
            if time.monotonic() > heard + 0.2:  # However slow the machine is, the honest one never falls silent.
                honest.handle()
                check(honest.closed is None, f"the honest learner's connection ended: {lines_of(e, honest)}")
                honest.train()
                heard = time.monotonic()
        print(f"     {babbler.sent} messages with seed {SEED}")
        goes_on(e, [honest], f"random messages (HOSTILE_SEED={SEED})")


TESTS = [value for name, value in list(globals().items()) if name.startswith("test_")]
if __name__ == "__main__":
    main(TESTS)
