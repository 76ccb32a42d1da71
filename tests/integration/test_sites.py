#!/usr/bin/env python3
"""Remote sites join a job by invitation: directly, through nginx, through a CONNECT proxy, and under Slurm."""
import contextlib
import http.client
import json
import os
import pathlib
import re
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE))
from lib.client import Client, Denied  # noqa: E402
from lib.ensemble import TEXT, check, main, manifest, stretched, wait  # noqa: E402
from lib.sites import Home  # noqa: E402
from test_places import tunnels  # noqa: E402

DOCS = HERE.parents[1] / "docs"
INVALID, REFUSED, UNREACHABLE = 2, 3, 4
PROGRAM = [sys.executable, str(HERE / "lib/program.py"), "wait=0.1"]
NGINX = """daemon off; pid nginx.pid; worker_shutdown_timeout 1s; events {}
http { access_log off; client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp;
       scgi_temp_path temp; %s }"""


def job(replicas=1, **sync):
    return manifest(TEXT, training={"tokenBudget": 10**12, "evaluationSeconds": 30}, syncer={"shards": 2},
                    sync={"timeoutSeconds": 30, **sync}, learners={"min": 0, "max": 5, "replicas": replicas})


def get(address, path, token=None, method="GET"):
    with contextlib.closing(http.client.HTTPConnection(address, timeout=stretched(10))) as connection:
        connection.request(method, path, headers={"Authorization": f"Bearer {token}"} if token else {})
        response = connection.getresponse()
        return response.status, response.read().decode()


def test_sites_join_and_are_revoked(build):
    zoned = job(quorum="50%")
    zoned["spec"]["learners"]["pools"] = [{"name": "own", "replicas": 1, "site": "eu|spot"}]
    with Home(build, zoned) as home:
        home.listen()
        home.await_merge(0)
        token = home.invite("lab", "--learners", 2)
        home.invite("cloud", "--learners", 3)
        check(home.read("run/token") not in home.read("lab.invitation"), "the invitation holds the job's secret")
        check((home.folder / "lab.invitation").stat().st_mode & 0o077 == 0, "others can read the invitation")
        home.join("lab")
        home.await_merge(500)
        (home.folder / "copy.txt").write_bytes((home.folder / TEXT).read_bytes())
        home.join("cloud", "--data", "copy.txt")
        home.await_merge(502)
        check(not any("stateFrom" in home.learner(number) for number in (500, 502)), "state came from another site")
        home.join("lab", name="lab-2")
        home.await_merge(501)
        check(home.learner(501).get("stateFrom", 500) == 500, "state came from another site")
        check(home.status()["quorum"]["need"] == 2, "the quorum is not half of all four learners")
        check("invitation is full" in home.ask("join", "lab.invitation", code=REFUSED), "a third learner of lab")
        check("learners.max" in home.ask("join", "cloud.invitation", "--learners", 2, code=REFUSED), "a sixth learner")
        wait(lambda: re.search(r"^lab +2 +2 .* %.*^ +501 +connected", home.ask("status", "run"), re.M | re.S), 20,
             "the site's row and its learner's row")

        home.ask("kill", "run", "learner", 0)
        wait(lambda: home.learner(0)["uid"].endswith(".2"), 60, "the restart of a local learner")
        home.ask("kill", "lab-2", "learner", 501)
        wait(lambda: home.learner(501)["uid"].endswith(".2"), 60, "the restart of a killed learner")
        home.ask("revoke", "run", "lab")
        for name in ("lab", "lab-2"):
            home.await_exit(name, REFUSED, "diloco join: the invitation was revoked: ask")
        home.ask("kill", "run", "syncer", 0)
        wait(lambda: home.status()["epoch"] == 2, 60, "the restart of a syncer")
        home.await_merge(502)
        home.await_merge(0)
        for page in ("status", "metrics", "checkpoints", "history"):
            check(get(home.address, f"/shards/0/{page}", token)[0] == 401, f"a revoked site can read /{page}")
        listed = home.ask("invitations", "run")
        check(re.search(r"lab +2 +500-501 +revoked.*\ncloud +3 +502-504 +active", listed), listed)

        home.finish("cloud")
        report = json.loads(home.read("run/report.json"))
        sites = {site["site"]: site for site in report["status"]["sites"]}
        check(list(sites) == ["eu|spot", "cloud", "lab"], f"the report has the sites {list(sites)}")
        cloud = sites["cloud"]
        check(min(cloud["bytesIn"], cloud["bytesOut"], cloud["tokensMerged"]) > 0, f"the report has {cloud}")
        check("| cloud | 3 |" in home.read("run/report.md"), "report.md has no row for the site")
        check(r"| eu\|spot | - |" in home.read("run/report.md"), "a site's name is read as markup")
        check(report["validationLossLast"] < report["validationLossFirst"], "the model did not learn")


def test_an_invitation_is_renewed_without_a_restart(build):
    with Home(build, job(replicas=0)) as home:
        home.listen("--", *PROGRAM)
        home.invite("lab", "--for", "40s")
        expired = time.time() + 43
        home.join("lab", "--", *PROGRAM)
        home.await_merge(500)
        uid = home.learner(500)["uid"]
        wait(lambda: "--site lab --renew" in home.status().get("warning", ""), 40, "the warning")
        home.ask("invite", "run", "--site", "lab", "--renew")
        wait(lambda: "--renew" not in home.status().get("warning", ""), 20, "the end of the warning")
        home.ask("kill", "run", "syncer", 0)
        wait(lambda: time.time() > expired and home.status()["epoch"] == 2, 60, "the first expiry, and a new syncer")
        home.await_merge(500)
        check(home.learner(500)["uid"] == uid, "the learner was restarted")


def refusal_of(home, token, **hello):
    with contextlib.closing(Client(home.address, token, path="/shards/0/v1/connect")) as client:
        client.hello("test", **hello)
        return str(client.expect("refuse"))


def check_access(home, token):
    for path in ("/status", "/shards/0/status", "/shards/1/metrics", "/shards/0/history", "/shards/0/"):
        check(get(home.address, path)[0] == get(home.address, path, token[:-1] + "x")[0] == 401, f"{path} is open")
    check(json.loads(get(home.address, "/shards/1/status", token)[1])["shard"] == 1, "the wrong shard answered")
    check(get(home.address, "/shards/0/invitations", token)[0] == 403, "a site can manage invitations")
    check(get(home.address, "/shards/0/stop", token, "POST")[0] == 403, "the gateway passes commands")
    check(get(home.read("run/ports/shard-0"), "/stop", token, "POST")[0] == 403, "a site is an administrator")
    for hello in ({"learner": 0}, {"learner": 501}, {"learner": -1}, {"learner": 0, "role": 1}):
        check("is for learners 500 to 500" in refusal_of(home, token, **hello), f"{hello} was not refused")


def check_crowd(home, token):
    """Many learners behind one NAT connect at once."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    crowd = [http.client.HTTPSConnection(home.address, context=tls, timeout=stretched(10)) for _ in range(100)]
    for connection in crowd:
        connection.request("GET", "/shards/0/readyz", headers={"Authorization": f"Bearer {token}"})
    check(all(connection.getresponse().read() == b"ready\n" for connection in crowd), "one address was limited")


def test_errors_are_named(build):
    with Home(build, job(replicas=0, finishSeconds=1)) as home:
        home.listen()
        token = home.invite("lab")
        brief = home.invite("brief", "--for", "1s")
        check_access(home, token)
        check_crowd(home, token)
        text = home.read("lab.invitation")
        for damaged in (text[:len(text) // 2], text.replace(".site.500.", ".site.501."), "", "{}"):
            (home.folder / "damaged").write_text(damaged)
            check("is damaged" in home.ask("join", "damaged", code=INVALID), f"accepted: {damaged[:40]}")
        wait(lambda: "has expired" in get(home.address, "/shards/0/readyz", brief)[1], 20, "the expiry")
        check("has expired: ask" in home.ask("join", "brief.invitation", code=REFUSED), "expired")
        check("renewed: site brief" in home.ask("invite", "run", "--site", "brief", "--renew"), "not renewed")
        wait(lambda: "has expired" not in get(home.address, "/shards/0/readyz", brief)[1], 20, "the renewal")
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            url = f"127.0.0.1:{closed.getsockname()[1]}"
            said = home.ask("join", "lab.invitation", "--url", url, "--wait", "1s", "--dir", "lost", code=UNREACHABLE)
            check("unreachable" in said and "--url" in said, said)
        check("--data" in home.ask("join", "lab.invitation", "--data", "missing", code=INVALID), "missing data")
        check("--out" in home.ask("invite", "run", "--site", "lab", code=INVALID), "an invitation was overwritten")
        check("no invitation" in home.ask("revoke", "run", "other", code=INVALID), "an unknown site")
        home.ask("revoke", "run", 500)
        try:
            answer = refusal_of(home, token, learner=500)
        except Denied as denied:
            answer = str(denied)
        check("401" in answer, f"a revoked invitation opened a WebSocket: {answer}")
        check("was revoked" in home.ask("join", "lab.invitation", code=REFUSED), "revoked")
        check(not (home.folder / "runs").exists(), "a refused join left a folder")


def test_last_status_arrives_whole(build):
    """The syncer exits once the site has asked, and the response is longer than one of its writes used to be."""
    with Home(build, manifest(TEXT, sync={"finishSeconds": 60}, learners={"min": 0, "replicas": 0})) as home:
        home.listen("--", *PROGRAM)
        tokens = [home.invite(f"site-{number}") for number in range(20)]
        get(home.address, "/shards/0/status", tokens[0])
        home.request(0, "/stop", "POST")
        wait(lambda: "signal received" in home.read("run/logs/syncer-0.log"), 30, "the end of the job")
        last = get(home.address, "/shards/0/status", tokens[0])[1]
        check(len(last) > 4096 and json.loads(last)["phase"] == "Ended", f"the last status is {last[:200]}")


def free_address(host="127.0.0.1"):
    with socket.create_server((host, 0)) as free:
        return f"{host}:{free.getsockname()[1]}"


def start_nginx(home, host="127.0.0.1"):
    """Starts nginx with the configuration that the manual prints. Returns the process and its address."""
    subprocess.run("openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout key.pem -out cert.pem "
                   f"-addext subjectAltName=IP:{host}".split(), cwd=home.folder, check=True, capture_output=True)
    address = free_address(host)
    server = re.search(r"```nginx\n(.*?)```", (DOCS / "network-reference.md").read_text(), re.S)[1]
    server = server.replace("127.0.0.1:7443", home.address).replace("listen 443", f"listen {address}")
    (home.folder / "nginx.conf").write_text(NGINX % server)
    nginx = home.start("nginx", ["/usr/sbin/nginx", "-p", home.folder, "-c", "nginx.conf", "-e", "stderr"])
    home.callback(nginx.wait)
    home.callback(nginx.terminate)  # SIGKILL would leave its worker behind.
    wait(lambda: get(address, "/"), 20, "nginx")
    return nginx, address


def test_nginx_terminates_tls_and_is_reloaded(build):
    with Home(build, job(replicas=0)) as home:
        home.listen()
        nginx, address = start_nginx(home)
        home.invite("lab", "--url", address, "--ca", "cert.pem")
        home.invite("no-ca", "--url", address)
        said = home.ask("join", "no-ca.invitation", "--wait", "1s", code=UNREACHABLE)
        check("certificate" in said, "an unknown CA was trusted")
        home.join("lab")
        home.await_merge(500)
        before = home.learner(500)
        nginx.send_signal(signal.SIGHUP)
        wait(lambda: home.learner(500)["admission"] > before["admission"], 60, "a connection through the new worker")
        home.await_merge(500)
        check(home.learner(500)["uid"] == before["uid"], "the reload restarted the learner")
        home.finish("lab")


def test_connect_proxy_and_own_program(build):
    with Home(build, job(replicas=0)) as home, socket.create_server(("127.0.0.1", 0)) as proxy:
        home.listen("--", *PROGRAM)
        asked = []
        target, at = tuple(home.address.split(":")), f"127.0.0.1:{proxy.getsockname()[1]}"
        threading.Thread(target=tunnels, args=(proxy, target, asked, "ann:p@ss"), daemon=True).start()
        home.invite("lab", "--learners", 2, "--url", "https://job.invalid")
        check("program.py" not in home.read("lab.invitation"), "the invitation names a command")
        home.join("lab", "--nproc", "2", "--", *PROGRAM, prefix=["env", f"https_proxy=http://ann:p%40ss@{at}"])
        home.await_merge(500)
        home.join("lab", "--", *PROGRAM, name="unescaped", prefix=["env", f"https_proxy=http://ann:p@ss@{at}"])
        home.await_merge(501)
        check(set(asked) == {"CONNECT job.invalid:443 HTTP/1.1"}, f"the proxy was asked {asked}")
        check("WORLD_SIZE=2" in home.read("lab/logs/learner-500.log"), "--nproc had no effect")
        home.finish("lab", "unescaped")
        check(any((home.folder / "run/final").glob("*.safetensors")), "a job of remote learners exported nothing")


def test_slurm_example_and_outages(build):
    """Runs the batch script with a stand-in for scontrol. Then the home run dies, resumes and dies again."""
    with Home(build, job(replicas=0)) as home:
        home.listen("--", *PROGRAM)
        home.invite("lab")
        (home.folder / "scontrol").write_text('#!/bin/sh\necho "scontrol $*"\n')
        (home.folder / "scontrol").chmod(0o755)
        script = ["env", f"PATH={home.folder}:{os.path.dirname(home.diloco)}:{os.environ['PATH']}", "SLURM_JOB_ID=7",
                  "bash", DOCS / "examples/join_slurm.sh", "lab.invitation", "--", *PROGRAM]
        batch = home.start("slurm", script)
        try:
            home.await_merge(500)
        finally:
            batch.send_signal(signal.SIGUSR1)
            home.await_exit("slurm", 0, "has left job test\nscontrol requeue 7")

        home.join("lab", "--", *PROGRAM)  # The id was returned, so another machine can have it.
        home.await_merge(500)
        home.processes["run"].kill()
        home.await_exit("run", -signal.SIGKILL)
        home.run("--resume", "run")
        home.await_merge(500)

        home.processes["lab"].kill()
        wait(lambda: not home.learner(500), 30, "the loss of the machine")
        home.join("lab", "--wait", "1s", "--", *PROGRAM)  # The same folder takes its lease back.
        home.await_merge(500)
        home.processes["run"].kill()
        home.await_exit("lab", UNREACHABLE, "job test is unreachable")


def test_gateway_inside_a_syncer(build):
    """As in a cluster: the syncer speaks TLS and runs the gateway, and orders arrive on its health port."""
    with Home(build, manifest(TEXT, training={"tokenBudget": 4000}, sync={"timeoutSeconds": 30})) as home:
        (home.folder / "run/ports").mkdir(parents=True)
        (home.folder / "run/token").write_text("test-secret")
        address = free_address()
        home.start("syncer", ["env", "DILOCO_GATEWAY_LISTEN=127.0.0.1:0", f"DILOCO_GATEWAY_SHARDS=wss://{address}",
                              f"{home.diloco}-syncer", "--job", "job.json", "--shard", "0", "--listen", address,
                              "--tls", "--token-file", "run/token", "--health-listen", "127.0.0.1:0"])
        ports = wait(lambda: re.search(r" on=(\S+).* health=(\S+)", home.read("syncer.out"), re.S), 30, "the syncer")
        (home.folder / "run/ports/gateway").write_text(ports[1])
        (home.folder / "run/ports/shard-0").write_text(ports[2])
        wait(home.status, 30, "the health port")
        home.invite("lab")
        home.join("lab")
        home.await_exit("lab", 0, "has finished")
        home.await_exit("syncer", 0)


if __name__ == "__main__":
    main([test_sites_join_and_are_revoked, test_errors_are_named, test_nginx_terminates_tls_and_is_reloaded,
          test_connect_proxy_and_own_program, test_slurm_example_and_outages, test_gateway_inside_a_syncer,
          test_last_status_arrives_whole, test_an_invitation_is_renewed_without_a_restart])
