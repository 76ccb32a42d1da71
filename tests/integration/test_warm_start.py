#!/usr/bin/env python3
"""Later pods get the first learner's requirements and caches: the real start.py, agent and syncer."""
import contextlib
import io
import json
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

from lib.ensemble import check, main, wait
from lib.pods import KEEPS_ARTIFACTS, pod_environment
from test_artifacts import PACKAGE, Job, refusal

sys.path.insert(0, str(PACKAGE))
from diloco._core import archives, provenance

ROOT = Path(__file__).resolve().parents[2]
FETCHED = "fetched compiled kernels"
DIGEST = "sha256:" + "7" * 64
# It "compiles" unless it finds the file, and then tells the package that it has sent work.
SCRIPT = """
import os, pathlib, sys, time
from diloco._core import library, provenance
while not os.path.exists(os.environ.get("AWAITS", "/")):  # A real script imports its framework meanwhile.
    time.sleep(0.05)
for variable in ("TORCHINDUCTOR_CACHE_DIR", "TRITON_CACHE_DIR", "JAX_COMPILATION_CACHE_DIR"):
    kernel = pathlib.Path(os.environ[variable], "ab", os.environ.get("KERNEL", "kernel"))
    print(variable, "warm" if kernel.exists() and kernel.read_text() == "code" * 999 else "cold")
    kernel.parent.mkdir(parents=True, exist_ok=True)
    kernel.exists() or kernel.write_text("code" * 999)
if os.path.exists("needs.txt"):
    import extra
    print("extra", extra.VERSION)
if "CRASH" in os.environ:
    sys.exit(1)
provenance.note_step(library.Info(pushes_total=1, tokens_all=5))
print("trains")
time.sleep(600)
"""
# An editable project, whose build leaves a module beside the code.
PROJECT = {"pyproject.toml": '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n',
           "backend.py": """
import os, pathlib, shutil
def build_editable(folder, *_, **__):
    pathlib.Path("built").mkdir()
    pathlib.Path("built/module.py").touch()
    return os.path.basename(shutil.copy(os.environ["PIP_FIND_LINKS"] + "/extra-1-py3-none-any.whl", folder))
"""}


class Cluster(Job):
    def release(self, version, tag="py3-none-any"):
        (self.folder / "index").mkdir(exist_ok=True)
        with zipfile.ZipFile(self.folder / f"index/extra-{version}-py3-none-any.whl", "w") as wheel:
            wheel.writestr("extra.py", f"VERSION = {version}")
            for name, text in {"METADATA": f"Metadata-Version: 2.1\nName: extra\nVersion: {version}\n", "RECORD": "",
                               "WHEEL": f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n"}.items():
                wheel.writestr(f"extra-{version}.dist-info/{name}", text)

    def begin(self, name, needs=None, is_new_pod=True, awaits=None, **more):
        """Pods follow each other in one folder, since containers all have the same paths."""
        pod = self.folder / "pod"
        if is_new_pod:
            shutil.rmtree(pod, ignore_errors=True)
            subprocess.run([ROOT / "release/images/stage_package.sh", self.bin.parent / "lib/libdiloco.so",
                            pod / "package"], check=True)
            found = [path.name for path in pod.glob("package/python/*.dist-info")]
            check(re.fullmatch(r"diloco-[\d.]+\.dist-info", found[0]), f"pip cannot read the version of {found}")
            for folder in ("code", "work", "tmp"):
                (pod / folder).mkdir()
            (pod / "work").chmod(0o2777)  # As a volume has it.
            with tarfile.open(pod / "code/part-0", "w:gz") as code:
                for file, text in {"train.py": SCRIPT, **({"needs.txt": needs, **PROJECT} if needs else {})}.items():
                    member = tarfile.TarInfo(file)
                    member.size = len(text)
                    code.addfile(member, io.BytesIO(text.encode()))
        variables = {**pod_environment(self), "TMPDIR": pod / "tmp", "DILOCO_UID": "pod", "DILOCO_PROGRAM": "1",
                     "DILOCO_IMAGE": f"trainer:latest@{DIGEST}", "PYTHONUNBUFFERED": 1, "PIP_NO_INDEX": 1,
                     "PIP_FIND_LINKS": self.folder / "index", "AWAITS": pod / f"{name}.go", **more}
        self.start(name, ["env", "-C", pod / "work", *(f"{key}={value}" for key, value in variables.items()),
                          self.bin.parent / "tools/diloco-agent", "supervise", sys.executable, pod / "package/start.py",
                          "--code", pod / "code", *(["--requirements", "needs.txt"] if needs else []), "--",
                          sys.executable, "train.py", "--hub-token", "do-not-export"])
        if awaits:
            wait(awaits if callable(awaits) else lambda: awaits in self.log(name), 180, f"{name}'s cache")
        (pod / f"{name}.go").touch()

    @contextlib.contextmanager
    def training(self, name, *arguments, **more):
        self.begin(name, *arguments, **more)
        wait(lambda: "trains" in self.log(name) or self.processes[name].poll() is not None, 180, f"{name}'s start")
        check("trains" in self.log(name), self.log(name))
        yield self.log(name)
        self.signal(name, signal.SIGTERM)
        self.wait_exit(name, 90, 143)

    def cached(self, is_requirements=False):
        return sorted(path for path in self.stored.glob("cache/*") if ("requirements" in path.name) == is_requirements)

    def await_cache(self, count, is_requirements=False):
        wait(lambda: len(self.cached(is_requirements)) == count, 180, f"{count} archives")


def damage(path):
    data = path.read_bytes()
    path.write_bytes(data.replace(b"code", b"cone", 1).replace(b"VERSION = ", b"VERSION =-", 1))


def test_a_replacement_needs_no_index_and_no_compiler(build):
    with Cluster(build) as job:
        job.release(1)
        with job.training("first", "extra") as log:
            check(log.count(" cold") == 3 and "extra 1" in log, log)
            job.await_cache(1)
            job.await_cache(1, is_requirements=True)
        shutil.rmtree(job.folder / "index")
        with job.training("second", "extra", awaits=FETCHED) as log:
            check(log.count(" warm") == 3 and "extra 1" in log and "Successfully installed" not in log, log)
        job.start_learner(0)
        job.wait_exit("learner-0", 120)
        job.export("out")
        records = [json.loads(path.read_text()) for path in (job.folder / "out/artifacts/revisions").glob("*.json")]
        check(len(records) == 1 and records[0]["image"] == f"trainer:latest@{DIGEST}", records)
        check(records[0]["command"][1:] == ["train.py", "--hub-token", "***"], records[0]["command"])
        check(records[0]["packages"]["extra"] == "1" and list(records[0]["files"]) == ["train.py"], records)
        check(not (job.folder / "out/artifacts/cache").exists(), "the cache was exported")


def test_an_editable_project_comes_back_without_a_change_to_the_working_folder(build):
    """A pod's user does not own that folder, and so may not set its mode or times."""
    with Cluster(build) as job:
        job.release(1)
        with job.training("first", "-e ."):
            job.await_cache(1, is_requirements=True)
        shutil.rmtree(job.folder / "index")
        with job.training("second", "-e .") as log:
            work = job.folder / "pod/work"
            check("extra 1" in log and (work / "built/module.py").exists(), log)
            check(work.stat().st_mode & 0o7777 == 0o2777, f"the folder's mode is now {work.stat().st_mode:o}")


def test_a_new_release_reaches_only_a_new_program(build):
    with Cluster(build) as job:
        job.release(1)
        with job.training("first", "extra"):
            job.await_cache(1, is_requirements=True)
        job.release(2)
        damage(job.cached(is_requirements=True)[0])
        with job.training("after-damage", "extra") as log:
            check("extra 1" in log and "Successfully installed extra-1" in log, log)
        with job.training("edited", "extra", DILOCO_PROGRAM="2") as log:
            check("extra 2" in log and log.count(" cold") == 3, log)
        shutil.rmtree(job.stored / "cache", ignore_errors=True)
        (job.folder / "index/extra-1-py3-none-any.whl").unlink()
        job.begin("yanked", "extra")
        job.wait_exit("yanked", 180, 1)
        check("needs the versions that its first learner" in job.log("yanked"), job.log("yanked"))


def test_a_learner_that_cannot_ask_first_installs_again(build):
    with Cluster(build) as job:
        job.release(1)
        with job.training("first", "extra"):
            pass
        job.release(2)
        job.signal("syncer-0", signal.SIGKILL)
        job.wait_exit("syncer-0", 30, None)
        job.begin("second", "extra")
        wait(lambda: "Successfully installed extra-2" in job.log("second"), 180, "pip without a syncer")
        job.start_syncer(prefix=KEEPS_ARTIFACTS)
        wait(lambda: "trains" in job.log("second"), 180, "the second learner")
        check("extra 1\n" in job.log("second"), job.log("second"))


def test_the_cache_grows_heals_and_leaves_after_a_failed_start(build):
    with Cluster(build) as job:
        with job.training("first"):
            job.await_cache(1)
            shutil.rmtree(job.stored / "cache")  # As on a new volume.
            job.await_cache(1)
        with job.training("evaluates-too", KERNEL="later", awaits=FETCHED):
            job.await_cache(2)
        damage(job.cached()[0])
        with job.training("after-damage", awaits=FETCHED) as log:
            check(log.count(" cold") == 3, log)
            wait(lambda: job.cached()[-1].name.endswith("2"), 180, "a new part")
        job.begin("crashes", CRASH=1, awaits=FETCHED)
        job.wait_exit("crashes", 90, 1)
        check(job.log("crashes").count(" warm") == 3 and not job.cached(), job.log("crashes"))
        with job.training("restarted", is_new_pod=False,
                          awaits=lambda: not (job.folder / "pod/tmp/diloco-cache-1").exists()) as log:
            check(log.count(" cold") == 3, log)


def test_only_the_owners_first_archive_is_kept(build):
    with Cluster(build) as job, job.client() as client:
        file = job.folder / "file"
        for text in ("first", "second"):
            file.write_text(text)
            archives.store(client, "cache/a", {"folder/file": file})
        with archives.fetched(client, "cache/a", client.list("cache")["cache/a"], job.folder) as folder:
            check((folder / "folder/file").read_text() == "first", "the archive was replaced")
        client.call("write", "cache/b", b"x", upload=1, offset=0, size=2)
        check("another pod" in refusal(client.call, "write", "cache/b", b"y", upload=2, offset=0, size=2), "two wrote")
        check("keeps up to" in refusal(client.call, "write", "cache/c", b"x", upload=3, offset=0, size=9 << 30), "huge")
        client.call("installing")
        wait(lambda: job.status().get("installing") == " 0 ", 30, "the learner's phase")
        client.call("installing", done=1)
        wait(lambda: not job.status().get("installing"), 10, "the end of that phase")


def test_secrets_stay_out_of_the_command(_):
    token = "hf_" + "aB3" * 12
    rows = {
        "train.py --lr 3e-4 --max-tokens 100 --tokenizer gpt2 --keep x": None,
        "-m a.b --use-auth --data=s3://bucket/a model.layers=4 sk-small": None,
        "--hf-token abc --wandb_api_key=abc db.password=a,b": "--hf-token *** --wandb_api_key=*** db.password=***",
        f"--from {token}": "--from ***",
        "--data https://me:abc@host/a?sig=abc&x=1": "--data https://***@host/a?***&***",
        '--config {"secret":"abc","lr":1}': '--config {"secret":"***","lr":1}',
        "--login user/from-the-environment": "--login user/***",
    }
    for words, expected in rows.items():
        shown = " ".join(provenance.without_secrets(words.split(), {"MY_TOKEN": "from-the-environment", "A_KEY": "4"}))
        check(shown == (expected or words), shown)


if __name__ == "__main__":
    main([test_a_replacement_needs_no_index_and_no_compiler, test_a_new_release_reaches_only_a_new_program,
          test_an_editable_project_comes_back_without_a_change_to_the_working_folder,
          test_a_learner_that_cannot_ask_first_installs_again,
          test_the_cache_grows_heals_and_leaves_after_a_failed_start,
          test_only_the_owners_first_archive_is_kept, test_secrets_stay_out_of_the_command])
