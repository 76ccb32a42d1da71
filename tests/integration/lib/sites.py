"""A `diloco run --listen` and the `diloco join` processes of its remote sites, for tests and the demo."""
import contextlib
import json
import os
import pathlib
import subprocess
import tempfile
import urllib.request

from lib.ensemble import TEXT, check, corpus, stretched, wait

for _name in [name for name in os.environ if name.lower().endswith("_proxy")]:
    del os.environ[_name]  # All traffic stays on this machine.


class Home(contextlib.ExitStack):
    """Commands run in a temporary folder. The run's folder is `run`, and each joiner's has the joiner's name."""

    def __init__(self, build, job, step_seconds=0.1):
        super().__init__()
        self.diloco = str(pathlib.Path(build).resolve() / "bin/diloco")
        self.folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(prefix="diloco-sites-")))
        self.paced = ["--learner-arg", "--step-seconds", "--learner-arg", str(step_seconds)]
        self.shards = job["spec"]["syncer"]["shards"]
        self.processes = {}
        corpus(self.folder / TEXT)
        (self.folder / "job.json").write_text(json.dumps(job))
        self.push(self._show_logs)

    def _show_logs(self, failure, *_):
        for log in [*self.folder.glob("*.out"), *self.folder.glob("*/logs/*.log")] if failure else []:
            print(f"--- {log.relative_to(self.folder)}", *log.read_text(errors="replace").splitlines()[-12:], sep="\n")

    def start(self, name, command):
        with open(self.folder / f"{name}.out", "wb") as out:
            process = subprocess.Popen(command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=out, stderr=out)
        self.processes[name] = self.enter_context(process)
        self.callback(process.kill)
        return process

    def run(self, *arguments):
        self.start("run", [self.diloco, "run", *arguments])
        wait(lambda: all(self.status(shard) for shard in range(self.shards)), 30, "the syncers")
        self.address = self.read("run/ports/gateway")

    def listen(self, *arguments, host="127.0.0.1"):
        self.run("job.json", "--dir", "run", "--listen", f"{host}:0", *(arguments or self.paced))

    def ask(self, *arguments, code=0):
        done = subprocess.run([self.diloco, *map(str, arguments)], cwd=self.folder, capture_output=True, text=True,
                              timeout=stretched(30), check=False)
        check(done.returncode == code, f"{arguments}: exit code {done.returncode}, not {code}: {done.stderr}")
        return done.stderr if code else done.stdout

    def invite(self, site, *arguments):
        """Returns the site's token."""
        self.ask("invite", "run", "--site", site, *arguments)
        return json.loads(self.read(f"{site}.invitation"))["stringData"]["token"]

    def join(self, site, *arguments, name=None, prefix=()):
        return self.start(name or site, [*prefix, self.diloco, "join", f"{site}.invitation", "--dir", name or site,
                                         *([] if "--" in arguments else self.paced), *arguments])

    def write_secret(self, site):
        """Mounts the invitation in the folder `secret`, as a kubelet would."""
        (self.folder / "secret").mkdir(exist_ok=True)
        for key, value in json.loads(self.read(f"{site}.invitation"))["stringData"].items():
            (self.folder / "secret" / key).write_text(value)

    def start_relay(self, site, address, prefix=()):
        """Starts the relay of a cluster, for learners with DILOCO_RELAY=wss://`address`."""
        self.write_secret(site)
        relay = self.start("relay", [*prefix, "env", f"DILOCO_RELAY_LISTEN={address}", f"{self.diloco}-relay", "secret",
                                     "127.0.0.1:0"])
        wait(lambda: "relaying updates" in self.read("relay.out"), 30, "the relay")
        return relay

    def read(self, name):
        return (self.folder / name).read_text(errors="replace").strip()

    def request(self, shard, path, method="GET", token=None):
        request = urllib.request.Request(f"http://{self.read(f'run/ports/shard-{shard}')}{path}", method=method,
                                         headers={"Authorization": f"Bearer {token or self.read('run/token')}"})
        with urllib.request.urlopen(request, timeout=stretched(10)) as response:
            return response.read()

    def status(self, shard=0):
        return json.loads(self.request(shard, "/status"))

    def learner(self, number, shard=0):
        """The connected process of a learner id, or None."""
        learners = self.status(shard)["learners"]
        return next((one for one in learners if one["learner"] == number and one["state"] == "connected"), None)

    def await_merge(self, number):
        """Waits until every shard has merged another push of this learner."""
        for shard in range(self.shards):
            before = wait(lambda at=shard: self.learner(number, at), 60, f"learner {number}")["pushesMerged"]
            wait(lambda at=shard, old=before: self.learner(number, at)["pushesMerged"] > old, 60, "its push")

    def await_exit(self, name, code, text="", seconds=60):
        found = self.processes[name].wait(stretched(seconds))
        check(found == code and text in self.read(f"{name}.out"), f"{name} ended with {found}, not {code} ({text})")

    def finish(self, *joiners):
        for shard in range(self.shards):
            with contextlib.suppress(OSError):  # `diloco run` passes the end on, and may be faster.
                self.request(shard, "/finish", "POST")
        for name in joiners:
            self.await_exit(name, 0, "has finished")
        self.await_exit("run", 0)
