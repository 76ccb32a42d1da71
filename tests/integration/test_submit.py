#!/usr/bin/env python3
"""`diloco submit --dry-run`, the program that starts submitted code in a pod, `diloco logs` on this machine, and the
arguments of `make push`. tests/cluster/long_submit.py runs them against a cluster."""

import base64
import contextlib
import io
import json
import os
import re
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from pathlib import Path

import yaml

sys.path.insert(0, str(Path(__file__).resolve().parent))
from lib.ensemble import check, main, wait

ROOT = Path(__file__).resolve().parents[2]
JOB = """apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: mine}
spec:
  training: {tokenBudget: 9007199254740993}
  learners: {replicas: 3}
"""
ARM = """{apiVersion: diloco.dev/v1alpha1, kind: DecoupledDiLoCoJob, metadata: {name: mine}, spec: {
  training: {tokenBudget: 1000},
  learners: {pools: [{name: grace, replicas: 1, template: {spec: {nodeSelector: {kubernetes.io/arch: arm64}}}}]}}}
"""
POOLS = JOB.replace(
    "{replicas: 3}",
    """
    pools:
    - {name: a, replicas: 1}
    - name: b
      replicas: 2
      template:
        spec:
          containers:
          - {name: learner, image: own, args: [old], env: [{name: DAY, value: "2026-01-01"}],
             volumeMounts: [{name: v, mountPath: /data}]}
          volumes: [{name: v, emptyDir: {}}]""",
)
ARGUMENTS = [
    "two words",
    "it's",
    '"quoted"',
    "$(HOME)",
    "$$(HOME)",
    "$",
    "`id`",
    "",
    "--",
    "a\nb",
    "é",
    "yes",
    "010",
    "1e3",
    "a: b",
]


class Project:
    def __init__(self, build, folder):
        self.diloco, self.folder = Path(build).resolve() / "bin/diloco", folder

    def write(self, files):
        for name, content in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())

    def call(self, *arguments):
        return subprocess.run(
            [self.diloco, *arguments], cwd=self.folder, capture_output=True, text=True, timeout=300, check=False
        )

    def render(self, *options, command=("python3", "train.py")):
        """Returns the job and the parts of its code, and keeps what was printed."""
        self.done = self.call("submit", "job.yaml", "--dry-run", *options, "--", *command)
        check(self.done.returncode == 0, self.done.stderr)
        job, *parts = yaml.load_all(self.done.stdout, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
        return job, {key: base64.b64decode(value) for part in parts for key, value in part["binaryData"].items()}

    def shipped(self):
        with tarfile.open(fileobj=io.BytesIO(b"".join(self.render()[1].values()))) as archive:
            return set(archive.getnames())

    def git(self, *arguments):
        subprocess.run(["git", *arguments], cwd=self.folder, check=True, capture_output=True)


@contextlib.contextmanager
def project(build, files=()):
    with tempfile.TemporaryDirectory(prefix="diloco-test-") as folder:
        made = Project(build, Path(folder) / "project")
        made.write({"job.yaml": JOB, "train.py": "", **dict(files)})
        yield made


def learner(job, pool=0):
    return job["spec"]["learners"]["pools"][pool]["template"]["spec"]["containers"][0]


def command_in_a_pod(build, folder, job, parts):
    """Returns the container's command with volumes as folders, expanded as the kubelet does it, under the agent."""
    paths = {
        "/opt/diloco/start.py": folder / "package/start.py",
        "/etc/diloco/code": folder / "code",
        "python3": sys.executable,
    }
    if not (folder / "work").exists():
        subprocess.run(
            [ROOT / "release/images/stage_package.sh", Path(build) / "lib/libdiloco.so", folder / "package"], check=True
        )
        for name in ("work", "code"):
            (folder / name).mkdir()
        for name, data in parts.items():
            (folder / "code" / name).write_bytes(data)
    words = [
        re.sub(r"\$\$|\$\(HOME\)", lambda found: "$" if found[0] == "$$" else "/home", word)
        for word in learner(job)["command"]
    ]
    agent = [str(Path(build).resolve() / "tools/diloco-agent"), "supervise"]
    return [*agent, *(str(paths.get(word, word)) for word in words[:4]), *words[4:]]


def start_as_in_a_pod(build, folder, job, parts):
    return subprocess.run(
        command_in_a_pod(build, folder, job, parts),
        cwd=folder / "work",
        capture_output=True,
        text=True,
        timeout=600,
        check=False,
    )


def test_ignored_files_and_credentials_stay_behind(build):
    kept = {"job.yaml", "train.py", ".gitignore", "lib/.gitignore", "lib/keep.log", "token.py", "runs/launch.sh"}
    secrets = {
        ".env": "A=1",
        "lib/.env.local": "A=1",
        ".aws/config": "",
        "id_rsa": "",
        "keys.yaml": "apiVersion: v1\r\nkind:  'Secret'\r\n",
        "application_default_credentials.json": "{}",
        "gcloud.json": '{"refresh_token": "1//' + "a" * 40 + '"}',
        "settings.py": 'HUB = "hf_' + "a" * 34 + '"',
        "notebook.ipynb": " " * 100_000 + "export AWS_SECRET_ACCESS_KEY=" + "a" * 40,
        "pip.conf": "index-url = https://me:" + "a" * 20 + "@example.com/simple",
        "account.json": "-----BEGIN PRIVATE KEY-----",
    }
    ignored = dict.fromkeys(
        ["a.log", "data/x", "lib/__pycache__/a.pyc", "env/pyvenv.cfg", "env/lib/a.py", "runs/mine-1/job.json"], ""
    )
    files = {**dict.fromkeys(kept - {"job.yaml"}, ""), ".gitignore": "*.log\n/data/\n", "lib/.gitignore": "!keep.log\n"}
    files["token.py"] = 'TOKEN = os.environ["AWS_SECRET_ACCESS_KEY"]\nhf_hub_download("https://me:${KEY}@example.com")'
    with project(build, {**files, **secrets, **ignored}) as me:
        (me.folder / "innocent").symlink_to(".env")
        (me.folder / "corpus").symlink_to("data")
        check(me.shipped() == kept, f"outside a repository: {me.shipped() ^ kept}")
        for name in (*secrets, "innocent", "corpus"):
            check(f"leaving out {name}: " in me.done.stderr, f"no notice for {name}: {me.done.stderr}")
        me.git("init")
        me.write({"deleted.py": "", "vendor/a.py": ""})
        me.git("add", "deleted.py", ".env", "job.yaml", "lib/keep.log")
        (me.folder / "deleted.py").unlink()
        me.git("init", "vendor")
        check(me.shipped() == kept | {"vendor/a.py"}, f"in a repository: {me.shipped() ^ kept}")


def test_credentials_that_the_product_wrote_stay_behind(build):
    with project(build) as me:
        command = ["run", "job.yaml", "--listen", "127.0.0.1:0", "--dir", "out/first", "--", "sleep", "600"]
        run = subprocess.Popen([me.diloco, *command], cwd=me.folder, stdout=subprocess.DEVNULL)
        try:
            wait(lambda: me.call("invite", "out/first", "--site", "lab").returncode == 0, 60, "the file", every=0.2)
            made = me.call("token", "out/first", "--learner", "7")
            check(made.returncode == 0, made.stderr)
        finally:
            run.kill()
            run.wait()
        invitation = (me.folder / "lab.invitation").read_text()
        copies = {
            "renamed.json": invitation,
            "mail.txt": "".join(f"> {invitation[at : at + 60]}\n" for at in range(0, len(invitation), 60)),
            "join.py": f"TOKEN = {made.stdout!r}",
            "copied": (me.folder / "out/first/token").read_text(),
        }
        me.write(copies)
        check(me.shipped() == {"job.yaml", "train.py"}, me.shipped())
        for name in ("lab.invitation", *copies):
            check(f"leaving out {name}: " in me.done.stderr, f"no notice for {name}: {me.done.stderr}")
        (me.folder / "out/first/.gitignore").rename(me.folder / "out/ignored")  # Earlier releases wrote none.
        check("out/first/token" not in me.shipped() and "leaving out out/first/: " in me.done.stderr, me.done.stderr)
        (me.folder / "out/ignored").rename(me.folder / "out/first/.gitignore")
        me.git("init")
        me.git("add", ".")
        check(b"out/first" not in (me.folder / ".git/index").read_bytes(), "Git has staged the run's folder")


def test_untracked_data_stays_behind(build):
    named = {"conf/a.yaml": "", "one.json": "", "pins.in": ""}
    private = {"patients.csv": "", "conf/patients.csv": "", "conf2/notes.txt": "", "one.json.bak": ""}
    with project(build, {"tracked.yaml": "", "new/module.py": "", **named, **private}) as me:
        check(set(private) < me.shipped(), "outside a repository, files are missing")
        check(all(f"shipping {name}: " in me.done.stderr for name in private), me.done.stderr)
        me.git("init")
        me.git("add", "tracked.yaml", "job.yaml")
        command = ("python3", "train.py", "./conf", "--extra=one.json", ".")
        parts = me.render("--requirements", "pins.in", command=command)[1]
        with tarfile.open(fileobj=io.BytesIO(b"".join(parts.values()))) as archive:
            shipped = set(archive.getnames())
        check(shipped == {"job.yaml", "train.py", "tracked.yaml", "new/module.py", *named}, shipped)
        check(set(re.findall("leaving out (.*): Git does not track", me.done.stderr)) == set(private), me.done.stderr)


def test_links_ship_only_what_is_shipped_anyway(build):
    files = {".gitignore": "private.txt\n/lib\n", "private.txt": "", "lib/a.py": "", "../project-2/a.py": ""}
    with project(build, files) as me:
        me.git("init")
        me.git("add", "--force", "lib/a.py", "job.yaml")
        (me.folder / "lib").rename(me.folder.parent / "moved")
        links = {"lib": "../moved", "outside": "../project-2/a.py", "hop": "outside", "ignored": "private.txt"}
        for name, target in {**links, "config": ".git/config", "alias.py": "train.py"}.items():
            (me.folder / name).symlink_to(target)
        check(me.shipped() == {".gitignore", "job.yaml", "train.py", "alias.py"}, me.shipped())
        for name in ("lib/a.py", "outside", "hop", "ignored", "config"):
            check(f"leaving out {name}: it links to" in me.done.stderr, f"no notice for {name}: {me.done.stderr}")


def test_ignored_python_code_is_named(build):
    names = ["mine/__init__.py", "mine/data/__init__.py", "mine/_version.py", "lib/other/__init__.py", "data/a.txt"]
    files = dict.fromkeys([*names, "env/pyvenv.cfg", "env/a.py", "mine/__pycache__/a.pyc"], "")
    with project(build, {**files, ".gitignore": "data/\nlib/\nenv/\n_version.py\n__pycache__/\n"}) as me:
        for prepare in (lambda: None, lambda: me.git("init"), lambda: me.git("add", ".")):
            prepare()
            me.render()
            named = set(re.findall(r"leaving out (.*): Git ignores", me.done.stderr))
            check(named == {"mine/data/", "mine/_version.py", "lib/"}, me.done.stderr)


def test_a_damaged_repository_is_not_taken_for_none(build):
    for damaged in ("index", "HEAD", "config"):
        with project(build, {"private.txt": ""}) as me:
            me.git("init")
            me.write({".git/info/exclude": "private.txt\n", f".git/{damaged}": "[damaged"})
            done = me.call("submit", "job.yaml", "--dry-run", "--", "python3", "train.py")
            check(done.returncode == 1 and "git cannot list" in done.stderr and not done.stdout, f"{damaged}: {done}")


def test_code_and_arguments_arrive_unchanged(build):
    files = {
        "noise.bin": os.urandom(500_000),
        f"{'folder ' * 20}/ünïcode": "long",
        "empty": "",
        "train.py": "#!/usr/bin/python3\nimport importlib.util, json, sys\n"
        "print(json.dumps([importlib.util.find_spec('diloco').origin, *sys.argv[1:]]))",
    }
    with project(build, files) as me:
        (me.folder / "train.py").chmod(0o755)
        job, parts = me.render(command=["./train.py", *ARGUMENTS])
        check(
            len(parts) == 3 and max(map(len, me.done.stdout.split("\n---\n"))) < 256 * 1024,
            "a part is too large for kubectl apply",
        )
        pod = me.folder.parent
        done = start_as_in_a_pod(build, pod, job, parts)
        check(
            done.stdout == json.dumps([str(pod / "package/python/diloco/__init__.py"), *ARGUMENTS]) + "\n",
            done.stdout + done.stderr,
        )
        subprocess.run(["diff", "-r", me.folder, pod / "work"], check=True)
        done = start_as_in_a_pod(build, pod, *me.render(command=["no-such-program"]))
        check(done.returncode == 2 and "cannot run no-such-program" in done.stderr, done.stderr)


def test_requirements_are_installed_on_top_of_the_image(build):
    wheel = io.BytesIO()
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr("extra.py", "VALUE = 7")
        # With --no-index, pip fails unless it finds both dependencies installed.
        archive.writestr(
            "extra-1.dist-info/METADATA",
            "Metadata-Version: 2.1\nName: extra\nVersion: 1\nRequires-Dist: PyYAML\nRequires-Dist: diloco\n",
        )
        archive.writestr("extra-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        archive.writestr("extra-1.dist-info/RECORD", "")
    with project(
        build,
        {
            "extra-1-py3-none-any.whl": wheel.getvalue(),
            "needs.txt": "--no-index\n./extra-1-py3-none-any.whl\n",
            "train.py": "import extra, yaml\nprint(extra.VALUE)",
        },
    ) as me:
        rendered = me.render("--requirements", "needs.txt")
        first, restarted = (start_as_in_a_pod(build, me.folder.parent, *rendered) for _ in range(2))
        check(first.stdout.endswith("Successfully installed extra-1\n7\n"), first.stdout + first.stderr)
        check(restarted.stdout == "7\n", restarted.stdout + restarted.stderr)


def test_manifests_keep_the_job_and_identify_the_code(build):
    with project(build) as me:
        job, _ = me.render("--gpus", "8", "--data", "corpus", "--env-from", "keys", "-n", "team")
        check(
            job["metadata"] == {"name": "mine", "namespace": "team"}
            and job["spec"]["training"] == {"tokenBudget": 2**53 + 1},
            job,
        )
        pod = job["spec"]["learners"]["pools"][0]["template"]["spec"]
        check(
            learner(job)["resources"] == {"limits": {"nvidia.com/gpu": 8}, "requests": {"ephemeral-storage": "4Gi"}}
            and learner(job)["image"].startswith("pytorch/"),
            pod,
        )
        check(learner(job)["envFrom"] == [{"secretRef": {"name": "keys"}}], pod)
        claim = {"claimName": "corpus", "readOnly": True}
        check({"name": "diloco-data", "persistentVolumeClaim": claim} in pod["volumes"], pod)
        (me.folder.parent / "printed.yaml").write_text(me.done.stdout)
        said = me.call("check", "--cluster", "../printed.yaml")
        check(re.search(r"learners +3 ", said.stdout) and said.returncode == 0, said.stdout + said.stderr)

        me.write({"job.yaml": POOLS.replace("name: a,", "name: a, gang: {scheduler: kueue, queue: q},")})
        check("resources" not in learner(me.render()[0]), "Kueue would not admit a request for storage")
        me.write({"job.yaml": POOLS})
        job, _ = me.render()
        check(
            learner(job, 1)["image"] == "own"
            and "args" not in learner(job, 1)
            and learner(job, 1)["env"][0]["value"] == "2026-01-01",
            job,
        )
        check(learner(job, 0)["command"] == learner(job, 1)["command"], job)
        check(learner(me.render("--image", "other")[0], 1)["image"] == "other", "--image does not win")
        os.utime(me.folder / "train.py", (1, 1))
        check(me.render()[0] == job, "the manifests depend on file times")
        me.write({"train.py": "edited"})
        check(me.render()[0] != job, "edited code has the same ConfigMaps")


def test_check_accepts_what_submit_accepts(build):
    pools = {
        "{name: p, replicas: 1, podsPerLearner: 2}": 0,
        "{name: p, replicas: 1, template: {spec: {containers: [{name: trainer}]}}}": 2,
    }
    for pool, code in pools.items():
        with project(build, {"job.yaml": JOB.replace("{replicas: 3}", f"{{pools: [{pool}]}}")}) as me:
            for command in (["check", "--cluster"], ["submit", "--dry-run"]):
                done = me.call(*command, "job.yaml", "--", "torchrun", "train.py")
                check(done.returncode == code, f"{pool}: {done}")
            check(me.call("check", "--cluster", "job.yaml").returncode == 2, f"{pool} passes without a command")


def test_bad_input_is_refused(build):
    with project(
        build,
        {
            ".gitignore": "local.*\n",
            "local.py": "",
            "local.txt": "",
            "pools.yaml": POOLS,
            "arm.yaml": ARM,
            "team.yaml": JOB.replace("{name: mine}", "{name: mine, namespace: team}"),
        },
    ) as me:

        def refused(line, *texts):
            done = me.call("submit", "--dry-run", *line.split())
            check(
                done.returncode == 2 and not done.stdout and all(text in done.stderr for text in texts),
                f"{line}: {done}",
            )

        refused("job.yaml", "name a manifest and a command")
        refused("job.yaml -- python3 trian.py", "trian.py does not exist")
        refused("job.yaml -- python3 local.py", "local.py would not be shipped")
        refused(f"job.yaml -- python3 {me.folder}/train.py", "path within the working folder")
        refused("job.yaml --requirements local.txt -- python3 train.py", "local.txt would not be shipped")
        refused("job.yaml --gpus 0 -- python3 train.py", "--gpus 0")
        refused("job.yaml --data ./data -- python3 train.py", "not a path")
        refused("job.yaml --data a --data b -- python3 train.py", "once")
        refused("pools.yaml --data corpus -- python3 train.py", "pool b already mounts /data")
        refused("arm.yaml -- python3 train.py", "pool grace selects another CPU architecture", "--image")
        named = me.call("submit", "--dry-run", "arm.yaml", "--image", "for-arm", "--", "python3", "train.py")
        check(named.returncode == 0, named.stderr)
        refused("team.yaml -n other -- python3 train.py", "namespace team")
        refused("job.yaml -- python3 train.py \udcff", "not UTF-8")
        me.render(command=["python3", "train.py", "local.txt"])
        check("local.txt, which the learners will not have" in me.done.stderr, me.done.stderr)
        me.write({"weights/big.pt": bytes(7 << 20), "corpus.txt": bytes(20 << 20)})
        check("corpus.txt" in me.shipped(), "the limit counts unpacked bytes")
        me.write({"weights/big.pt": os.urandom(7 << 20), "corpus.txt": os.urandom(2 << 20)})
        refused(
            "job.yaml -- python3 train.py", "7.0 MiB  weights/big.pt\n      2.0 MiB  corpus.txt", "the limit is 8 MiB"
        )


def test_logs_follow_a_local_learner_through_a_restart(build):
    script = 'echo "learner $DILOCO_LEARNER starts"; exec sleep 600'
    with project(build) as me, (me.folder / "followed").open("w") as output:
        run = subprocess.Popen(
            [me.diloco, "run", "job.yaml", "--", "sh", "-c", script], cwd=me.folder, stdout=subprocess.DEVNULL
        )
        try:
            wait(
                lambda: "learner 1 starts" in me.call("logs", "--learner", "1", "--no-follow").stdout,
                60,
                "the first line",
                every=0.5,
            )
            logs = subprocess.Popen([me.diloco, "logs", "runs/mine-1", "--learner", "1"], cwd=me.folder, stdout=output)
            wait(lambda: (me.folder / "followed").read_text(), 60, "the followed line")
            check(me.call("kill", "runs/mine-1", "learner", "1").returncode == 0, "the learner was not killed")
            wait(lambda: (me.folder / "followed").read_text().count("starts") == 2, 60, "the line after the restart")
        finally:
            run.kill()
            run.wait()
        check(logs.wait(300) == 0, "diloco logs failed when the run ended")
        check((me.folder / "followed").read_text() == "learner 1 starts\n" * 2, (me.folder / "followed").read_text())
        missing = me.call("logs", "--learner", "7")
        check(missing.returncode == 2 and "learner-7.log" in missing.stderr, missing.stderr)


def test_push_needs_a_registry(_build):
    for registry in ("", "https://example.com", "example.com/a b"):
        done = subprocess.run(
            [ROOT / "release/images/push.sh", "--check"],
            env={**os.environ, "REGISTRY": registry},
            capture_output=True,
            text=True,
            check=False,
        )
        check(done.returncode == 2 and "make push REGISTRY=" in done.stderr, f"{registry}: {done}")


def test_a_failed_push_names_the_repositories(_build):
    with tempfile.TemporaryDirectory(prefix="diloco-test-") as folder:
        root = Project(folder, Path(folder))
        programs = {
            "release/images/push.sh": (ROOT / "release/images/push.sh").read_text(),
            "release/python.sh": "#!/bin/sh\n",
            "skopeo": "#!/bin/sh\nexit 1\n",
        }
        root.write({**programs, "common/version.h": '"1"'})
        for name in programs:
            (root.folder / name).chmod(0o755)
        variables = {"PATH": f"{folder}:{os.environ['PATH']}", "REGISTRY": "registry.invalid/ml"}
        done = subprocess.run(
            [root.folder / "release/images/push.sh", folder], env=variables, capture_output=True, text=True, check=False
        )
        named = [f"registry.invalid/ml/diloco-{name}" for name in ("operator", "syncer", "worker", "client")]
        check(done.returncode == 2 and f"create these first: {' '.join(named)}" in done.stderr, done.stderr)
        check("credential store" not in done.stderr, done.stderr)
        root.write({".docker/config.json": '{"credsStore": "desktop"}', "release/python.sh": "#!/bin/sh\nexit 9\n"})
        variables["HOME"] = folder
        done = subprocess.run(
            [root.folder / "release/images/push.sh", folder], env=variables, capture_output=True, text=True, check=False
        )
        check(done.returncode == 9 and "now: skopeo login registry.invalid" in done.stderr, "no hint before the build")


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
