#!/usr/bin/env python3
"""Container images run as an ordinary user in a root that is read-only, and their bills of materials say where every
file comes from."""
import json
import os
import pathlib
import stat
import subprocess
import sys
import tarfile
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "integration" / "lib"))
from ensemble import check, main  # noqa: E402

OWN = {"etc/passwd", "etc/group", "etc/nsswitch.conf"}


def unpack(path, folder):
    """Writes the image's files to a folder. Returns its configuration, and {path: mode} of the files."""
    with tarfile.open(path) as archive:
        def blob(described):
            return archive.extractfile("blobs/sha256/" + described["digest"].removeprefix("sha256:"))
        manifest = json.load(blob(json.load(archive.extractfile("index.json"))["manifests"][0]))
        files = {}
        for layer in manifest["layers"]:
            with tarfile.open(fileobj=blob(layer), mode="r:gz") as inner:
                files.update({entry.name: entry.mode for entry in inner if entry.isfile()})
                inner.extractall(folder)
        return json.load(blob(manifest["config"]))["config"], files


def check_that_it_starts(root, name):
    """With the image's files alone, which nobody can write to; and as the image's user, where this test is root."""
    is_root, program = os.geteuid() == 0, f"/usr/bin/{name}"
    script = f"mount --bind {root} {root} && mount -o remount,ro,bind {root} && ! touch {root}/x 2> /dev/null && " \
             f"exec chroot {'--userspec=65532:65532' if is_root else ''} {root} {program} --version"
    done = subprocess.run(["unshare", "-m" if is_root else "-rm", "sh", "-c", script], capture_output=True, text=True, check=False)
    check(done.returncode == 0 and done.stdout.startswith(name), f"{program}: {done.returncode} {done.stdout}{done.stderr}")
    return done.stdout


def test_images_run_and_account_for_every_file(build):
    with tempfile.TemporaryDirectory(prefix="diloco-test-") as folder:
        subprocess.run([ROOT / "images" / "build_oci.py", "--build", build, "--out", folder], check=True, stdout=subprocess.DEVNULL)
        images = sorted(pathlib.Path(folder).glob("*.tar"))
        check(len(images) == 3, f"images: {images}")
        for image in images:
            config, files = unpack(image, image.with_suffix(""))
            check(config["User"] == "65532:65532", f"{image.name} runs as {config['User']}")
            check(config["Entrypoint"] == [f"/usr/bin/{image.stem}"], f"{image.name} starts {config['Entrypoint']}")
            programs = {image.stem, *(["diloco-export", "diloco-relay"] if image.stem == "diloco-syncer" else [])}
            if image.stem != "diloco-operator":
                version = check_that_it_starts(image.with_suffix(""), "rclone").split()[1].removesuffix("-DEV")
                check(f"FROM rclone/rclone:{version.removeprefix('v')} " in (ROOT / "images/Dockerfile").read_text(),
                      f"{image.name} has rclone {version}, and the Dockerfile another one")
            for program in programs:
                check_that_it_starts(image.with_suffix(""), program)
            if image.stem == "diloco-syncer":
                programs.add("diloco-agent")
                check(b"ld-linux" not in (image.with_suffix("") / "usr/bin/diloco-agent").read_bytes()[:4096], "the agent is not static")
            writable = [name for name, mode in files.items() if mode & (stat.S_IWOTH | stat.S_ISUID | stat.S_ISGID)]
            check(not writable, f"{image.name}: files that anybody can write to, or that give rights: {writable}")
            bill = json.loads(image.with_suffix(".cdx.json").read_text())
            named = {item["value"].strip("/") for part in bill["components"] for item in part.get("properties", ()) if item["name"] == "file"}
            named |= {part["name"].strip("/") for part in bill["components"] if part["type"] == "file"}
            package = {name for name in files if name.startswith("usr/share/diloco/")}
            wanted = {f"usr/share/diloco/{name}" for name in ("start.py", "python/diloco/learner.py", "python/diloco/libdiloco.so")}
            check(wanted <= package if image.stem == "diloco-worker" else not package, f"{image.name}: {sorted(package)}")
            check(set(files) - OWN - package - {f"usr/bin/{program}" for program in programs} == named, f"{image.name}: {set(files) ^ named}")
            if os.path.exists("/usr/bin/dpkg-query"):
                check(any(part["name"] == "libc6" and part["purl"].startswith("pkg:deb/debian/libc6@") for part in bill["components"]),
                      f"{image.name}: no libc6 among {[part['name'] for part in bill['components']]}")


TESTS = [value for name, value in list(globals().items()) if name.startswith("test_")]
if __name__ == "__main__":
    main(TESTS)
