#!/usr/bin/env python3
"""The released images run as an ordinary user in a read-only root, their bills of materials say where every file comes
from, and the release build refuses binaries that need too much."""

import json
import os
import pathlib
import stat
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "integration" / "lib"))
import image_root
from ensemble import check, main

OWN = {"etc/passwd", "etc/group", "etc/nsswitch.conf", "etc/gitconfig"}
PROGRAMS = {"diloco-operator": ["diloco-operator"], "diloco-worker": ["diloco-worker"],
            "diloco-syncer": ["diloco-syncer", "diloco-export", "diloco-relay"],
            "diloco-client": ["diloco", "diloco-export", "diloco-sim"]}
JOB = """{apiVersion: diloco.dev/v1alpha1, kind: DecoupledDiLoCoJob, metadata: {name: a},
          spec: {training: {tokenBudget: 9}}}"""


def run(*command, code=0, **options):
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    check(done.returncode == code, f"{command}: {done.returncode} {done.stdout[-3000:]}{done.stderr[-3000:]}")
    return done.stdout + done.stderr


def check_bill(root, files, programs):
    bill = json.loads(next(root.parent.glob(f"{root.name}-*.cdx.json")).read_text())
    named = {item["value"].strip("/") for part in bill["components"] for item in part["properties"]}
    package = {name for name in files if name.startswith("usr/share/diloco/") and ".libs/" not in name}
    wanted = {f"usr/share/diloco/{name}"
              for name in ("start.py", "python/diloco/learner.py", "python/diloco/libdiloco.so")}
    check(wanted <= package if root.name == "diloco-worker" else not package, f"{root.name}: {sorted(package)}")
    licenses = {name for name in files if name.startswith("usr/share/licenses/")}
    others = set(files) - OWN - package - licenses - {f"usr/bin/{program}" for program in programs}
    check(others == named, f"{root.name}: {others ^ named}")
    unlicensed = {part["name"] for part in bill["components"]} - {name.split("/")[3] for name in licenses}
    check(unlicensed <= {"libsqlite"}, f"{root.name} lacks the licenses of {unlicensed}")
    check(any(part["purl"].startswith("pkg:deb/debian/libc6@") for part in bill["components"]), "no libc6 in the bill")


def check_client(root, config):
    """The repository belongs to another user than the image's, as a mounted folder may."""
    work = root.with_name("project")
    run("git", "init", work)
    for name, text in {"job.yaml": JOB, "train.py": "", "local.py": "", ".gitignore": "local.py"}.items():
        (work / name).write_text(text)
    said = run(*image_root.command(root, config, work=work),
               "submit", "job.yaml", "--dry-run", "--", "python3", "train.py")
    check("DecoupledDiLoCoJob" in said and "leaving out local.py" in said, said)


def test_images_run_and_account_for_every_file(_build):
    with tempfile.TemporaryDirectory(prefix="diloco-test-") as folder:
        run("release/python.sh", "release/portable.py", "images", folder, "localhost", "dev", cwd=ROOT,
            env={**os.environ, "ARCHS": "native"})
        for name, programs in PROGRAMS.items():
            root = pathlib.Path(folder, name)
            config, files = image_root.unpack(root.with_suffix(".tar"), root)
            check(config["User"] == "65532:65532", f"{name} runs as {config['User']}")
            check(config["Entrypoint"] == [f"/usr/bin/{programs[0]}"], f"{name} starts {config['Entrypoint']}")
            for program in programs:
                option = "--help" if program == "diloco-sim" else "--version"
                check("diloco" in run(*image_root.command(root, config, program), option), f"{program} says nothing")
            if name == "diloco-operator":
                check({f"DILOCO_IMAGE_ARCHITECTURES={cpu}" for cpu in ("amd64", "arm64")} & set(config["Env"]), config)
            else:
                version = run(*image_root.command(root, config, "rclone"), "version").split()[1].removesuffix("-DEV")
                check(f"\nVERSION={version.removeprefix('v')}\n" in (ROOT / "release/images/rclone.sh").read_text(),
                      f"{name} has rclone {version}, and the tests another one")
            if name == "diloco-syncer":
                check(b"ld-linux" not in (root / "usr/bin/diloco-agent").read_bytes()[:4096], "the agent is not static")
                run(root / "usr/bin/diloco-agent", "supervise", "sh", "-c", "exit 7", code=7)
            if name == "diloco-client":
                check_client(root, config)
            writable = [path for path, mode in files.items() if mode & (stat.S_IWOTH | stat.S_ISUID | stat.S_ISGID)]
            check(not writable, f"{name}: files that anybody can write to, or that give rights: {writable}")
            check_bill(root, files, [*programs, "diloco-agent"])
    check_that_a_binary_that_needs_too_much_is_refused()  # As a short case, it could time out behind the build's lock.


def check_that_a_binary_that_needs_too_much_is_refused():
    script = ("import sys, pathlib, binaries, packages\n"
              "[wanted] = [one for one in packages.ARCHITECTURES if (one == packages.HOST) == (sys.argv[2] == 'own')]\n"
              "binaries.check([pathlib.Path(sys.argv[1])], wanted, binaries.LIBC)")
    rows = (("getpid", [], "own", None),
            ("gettid", [], "own", "needs GLIBC_2.30"),
            ("zlibVersion", ["-lz"], "own", "needs libz.so.1, which is not shipped"),
            ("getpid", ["-Wl,-rpath,/build/lib"], "own", "searches '/build/lib'"),
            ("getpid", [], "other", "is not for"))
    with tempfile.TemporaryDirectory(prefix="diloco-test-") as folder:
        for function, flags, architecture, problem in rows:
            run("gcc", "-shared", "-fPIC", "-x", "c", "-", "-o", f"{folder}/a.so", *flags,
                input=f"int {function}(void); int f(void) {{ return {function}(); }}")
            said = run("./python.sh", "-c", script, f"{folder}/a.so", architecture, code=int(bool(problem)),
                       cwd=ROOT / "release")
            check(not problem or problem in said, said)


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
