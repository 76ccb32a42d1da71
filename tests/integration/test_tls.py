#!/usr/bin/env python3
"""TLS 1.3: the syncer's protocol, client certificates, health probes on a plain port; and `diloco run --tls`."""
import json
import multiprocessing
import pathlib
import signal
import socket
import ssl
import subprocess
import sys
import time
import urllib.request

sys.path.insert(0, str(pathlib.Path(__file__).parent))
sys.path.insert(0, str(pathlib.Path(__file__).parent / "lib"))
import client as c  # noqa: E402
from client import Client, Learner, drive  # noqa: E402
from ensemble import TEXT, Ensemble, Failure, check, main, manifest, stretched  # noqa: E402
from test_resume import resume  # noqa: E402
from test_run import ENDLESS, PACED, STOPPED, Run, wait  # noqa: E402

ROWS = 2048  # 2 MiB a fragment: several chunks.


def openssl(*arguments):
    subprocess.run(["openssl", *map(str, arguments)], check=True, capture_output=True)


def authority(folder, name):
    key, cert = folder / f"{name}.key", folder / f"{name}.pem"
    openssl("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key, "-out", cert,
            "-days", 2, "-subj", f"/CN={name}", "-addext", "basicConstraints=critical,CA:TRUE")
    return key, cert


def certificate(folder, name, issuer, extension):
    key, request, cert = (folder / f"{name}.{end}" for end in ("key", "csr", "pem"))
    (folder / f"{name}.ext").write_text(extension + "\n")
    openssl("req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key, "-out", request, "-subj",
            f"/CN={name}")
    openssl("x509", "-req", "-in", request, "-CA", issuer[1], "-CAkey", issuer[0], "-CAcreateserial", "-days", 2, "-out", cert,
            "-extfile", folder / f"{name}.ext")
    return key, cert


def job():
    return manifest("/dev/null", "test", training={"tokenBudget": 10**9}, sync={
        "fragments": 2, "interval": 2, "overlap": 1, "quorum": 1, "grace": {"mode": "none"}, "compression": "int8",
        "outerOptimizer": {"type": "sgd", "learningRate": "1"}})


def learner(e, tls):
    return Learner(e.addresses[0], e.token, "test", [("a", [ROWS, 256]), ("b", [ROWS, 256])], tls=tls,
                   delta=lambda fragment: c.int8_blocks([0.01] * 256) * ROWS,
                   seed=lambda fragment: c.floats([float(fragment)] * 256) * ROWS)


def start(e, mutual):
    ca = authority(e.folder, "ca")
    server = certificate(e.folder, "syncer", ca, "subjectAltName=IP:127.0.0.1")
    extra = ["--tls-cert", server[1], "--tls-key", server[0], "--health-listen", "127.0.0.1:0"]
    if mutual:
        extra += ["--tls-ca", ca[1]]
    e.start_syncer(extra=extra)
    e.wait(lambda: "listening" in e.log("syncer-0"), 5, "the log")
    fields = dict(part.split("=", 1) for part in e.log("syncer-0").split("listening ", 1)[1].split("\n")[0].split())
    check(fields["tls"] == "1.3", f"{fields}")
    e.health = fields["health"]
    return ca


def get(e, path):
    with urllib.request.urlopen(f"http://{e.health}{path}", timeout=stretched(5)) as answer:
        return answer.read().decode()


def expect_failure(act, what):
    try:
        act()
    except (OSError, c.Denied, c.Closed):
        return
    raise Failure(what)


def rounds(e, one):
    drive([one], lambda: one.has_all() and min(one.versions.values()) >= 3, 30, "rounds over TLS")
    check(abs(c.struct.unpack_from("<f", one.values[1]["data"])[0] - (1 - 0.01 * (one.values[1]["version"] - 1))) < 1e-4,
          "and they merge")


def test_rounds_over_tls(build):
    """Probes answer in plain HTTP while learners speak TLS."""
    with Ensemble(build, job()) as e:
        ca = start(e, mutual=False)
        rounds(e, learner(e, c.client_tls(ca[1])))
        check(get(e, "/healthz") == "ok\n" and get(e, "/readyz") == "ready\n", "health probes need no TLS")
        check("diloco_rounds_merged_total" in get(e, "/metrics"), "nor do metrics")
        with urllib.request.urlopen(f"https://{e.addresses[0]}/healthz", context=c.client_tls(ca[1]), timeout=stretched(5)) as answer:
            check(answer.status == 200, "HTTP over TLS too")
        old = c.client_tls(ca[1])
        old.maximum_version = ssl.TLSVersion.TLSv1_2
        expect_failure(lambda: Client(e.addresses[0], e.token, tls=old), "TLS 1.2 was accepted")
        expect_failure(lambda: Client(e.addresses[0], e.token), "plain text was accepted on the TLS port")
        expect_failure(lambda: Client(e.health, e.token), "a WebSocket was accepted on the health port")
        other = authority(e.folder, "other")
        expect_failure(lambda: Client(e.addresses[0], e.token, tls=c.client_tls(other[1])), "the certificate is not checked")


def test_client_certificates(build):
    with Ensemble(build, job()) as e:
        ca = start(e, mutual=True)
        mine = certificate(e.folder, "learner", ca, "extendedKeyUsage=clientAuth")
        other = authority(e.folder, "other")
        foreign = certificate(e.folder, "foreign", other, "extendedKeyUsage=clientAuth")
        expect_failure(lambda: Client(e.addresses[0], e.token, tls=c.client_tls(ca[1])), "no certificate was accepted")
        expect_failure(lambda: Client(e.addresses[0], e.token, tls=c.client_tls(ca[1], foreign[1], foreign[0])),
                       "a certificate of another authority was accepted")
        expect_failure(lambda: Client(e.addresses[0], "wrong", tls=c.client_tls(ca[1], mine[1], mine[0])),
                       "a certificate does not stand in for the token")
        rounds(e, learner(e, c.client_tls(ca[1], mine[1], mine[0])))
        check(get(e, "/readyz") == "ready\n", "health probes show no certificate")


def test_certificates_are_renewed(build):
    """All of them, by another authority even, while a learner trains: it comes back to the syncer with what is in the
    files by then. A syncer takes up its own without a restart."""
    with Ensemble(build, manifest(TEXT, **ENDLESS)) as e:
        def renew(name):
            """Puts certificates in the files that both programs were started with."""
            ca = authority(e.folder, name)
            server = certificate(e.folder, f"{name}-server", ca, "subjectAltName=IP:127.0.0.1")
            client = certificate(e.folder, f"{name}-client", ca, "extendedKeyUsage=clientAuth")
            for made, used in zip((ca[1], *server, *client), files):
                made.replace(used)
        files = [e.folder / name for name in ("authority", "server-key", "server", "client-key", "client")]
        renew("first")
        own = ["--tls-cert", files[2], "--tls-key", files[1], "--tls-ca", files[0], "--health-listen", "127.0.0.1:0"]

        def merged():
            health = e.log("syncer-0").rsplit("health=", 1)[1].split()[0]
            with urllib.request.urlopen(f"http://{health}/status", timeout=stretched(5)) as answer:
                return json.load(answer)["round"]
        e.start_syncer(extra=own)
        e.start_learner(0, f"wss://{e.addresses[0]}", extra=["--tls-ca", files[0], "--tls-cert", files[4], "--tls-key", files[3],
                                                             "--step-seconds", 0.05])
        e.wait(lambda: merged() > 0, 30, "rounds with the first certificates")
        renew("second")
        e.signal("syncer-0", signal.SIGKILL)
        e.processes["syncer-0"].wait()
        before = e.log("syncer-0").count("listening")
        e.start_syncer(extra=own)
        e.wait(lambda: e.log("syncer-0").count("listening") > before, 10, "the syncer's second life")
        first = merged()
        e.wait(lambda: merged() > first, 30, "rounds with the second certificates")
        renew("third")

        def opens():
            """Both sides know the authority of the other one's certificate."""
            try:
                Client(e.addresses[0], e.token, tls=c.client_tls(files[0], files[4], files[3])).close()
            except (OSError, c.Denied):
                return False
            return True
        check(not opens(), "nothing was renewed")
        e.wait(opens, 90, "the third certificates, without a restart")
        check("certificate renewed" in e.log("syncer-0"), "the log does not say so")
        check(e.processes["learner-0"].poll() is None, "the learner ended")


def begin_handshakes(address, is_over, count):
    """Sends the first message of one after the other, with a curve that costs the syncer much, and
    leaves them there."""
    context = ssl._create_unverified_context()
    context.set_ecdh_curve("secp384r1")
    outgoing, held = ssl.MemoryBIO(), []
    try:
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="x").do_handshake()
    except ssl.SSLWantReadError:
        pass
    hello = outgoing.read()
    host, port = address.rsplit(":", 1)
    while not is_over.is_set():
        try:
            held.append(socket.create_connection((host, int(port)), timeout=1))
            held[-1].sendall(hello)
            count.value += 1
        except OSError:
            is_over.wait(0.01)
        if len(held) > 500:
            held.pop(0).close()


def test_handshakes_of_strangers_stop_no_rounds(build):
    with Ensemble(build, job()) as e:
        ca = start(e, mutual=False)
        one = learner(e, c.client_tls(ca[1]))
        rounds(e, one)
        is_over, count = multiprocessing.Event(), multiprocessing.Value("i", 0)
        crowd = multiprocessing.Process(target=begin_handshakes, args=(e.addresses[0], is_over, count), daemon=True)
        crowd.start()
        try:
            e.wait(lambda: count.value > 500, 30, "a crowd")
            before = min(one.versions.values())
            drive([one], lambda: min(one.versions.values()) > before + 20, 20, "rounds beside the crowd")
            began = time.monotonic()
            check(get(e, "/healthz") == "ok\n" and time.monotonic() < began + stretched(1, ample=1), "the health port is slow")
            drive([one], lambda: count.value > 1500, 60, "more of them")
        finally:
            is_over.set()
            crowd.join()
        check(one.closed is None, f"{one.closed}")


def speaks_only_tls(run):
    """The run's syncer, asked from outside; and its certificate is checked."""
    address = wait((run.dir / "ports/shard-0").read_text, 20, "the port").strip()
    ca = run.dir / "tls/ca.pem"
    strict = ssl.create_default_context(cafile=ca)
    strict.verify_flags |= ssl.VERIFY_X509_STRICT
    strict.minimum_version = ssl.TLSVersion.TLSv1_3
    for host in (address, "localhost:" + address.rsplit(":", 1)[1]):
        with urllib.request.urlopen(f"https://{host}/healthz", context=strict, timeout=stretched(5)) as answer:
            check(answer.read() == b"ok\n", f"{host} over TLS")
    for url, context in ((f"http://{address}/healthz", None), (f"https://{address}/healthz", ssl.create_default_context())):
        try:
            urllib.request.urlopen(url, context=context, timeout=stretched(5)).close()
        except OSError:  # urllib's errors are of this kind, too.
            continue
        raise Failure(f"{url} was answered without the run's authority")
    check("learners" in run.ask("status", f"https://{address}", "--tls-ca", str(ca)), "status of a URL")
    check("learners" in run.ask("status", f"https://{address}", "--token-file", str(run.dir / "tokens/learner-0")), "and by a token")
    foreign = run.folder / "foreign"
    foreign.write_text("of-another-job")
    check("no syncer answers" in run.ask("status", f"https://{address}", "--token-file", str(foreign), code=1), "any key will do")
    check("no syncer answers" in run.ask("status", f"https://{address}", code=1), "nor does status trust just anyone")


def test_run_over_tls(build):
    """A certificate of the run's own; kills, recovery from a peer, a checkpoint and a resume as without TLS."""
    job = manifest(TEXT, syncer={"shards": 2}, learners={"replicas": 3}, **ENDLESS)
    with Run(build, job, [*PACED, "--tls"]) as run:
        run.training(3)
        speaks_only_tls(run)
        check([path.name for path in (run.dir / "tls").iterdir()] == ["ca.pem"], "a key lies in the run's folder")
        check("tls=1.3" in (run.dir / "logs/syncer-1.log").read_text(), "a shard speaks no TLS")
        run.ask("kill", "run", "learner", "1")
        wait(lambda: run.has_event("took over the state of learner", "learner-1"), 40, "recovery from a peer over TLS")
        check(run.ask("checkpoint", "run").startswith("checkpoint"), "no checkpoint")
        before = (run.dir / "tls/ca.pem").read_bytes()
        merged = run.status()["round"]
        run.process.kill()
        wait(lambda: not run.pids(), 10, "the end of all processes")
        resume(run, *PACED)  # As it was begun: nobody has to say --tls again.
        wait(lambda: run.status()["round"] > merged, 60, "rounds after the resume")
        check((run.dir / "tls/ca.pem").read_bytes() == before, "another authority after the resume")
        speaks_only_tls(run)
        run.ask("stop", "run")
        run.exit(60, code=STOPPED)


if __name__ == "__main__":
    main([test_rounds_over_tls, test_client_certificates, test_handshakes_of_strangers_stop_no_rounds, test_certificates_are_renewed, test_run_over_tls])
