#!/usr/bin/env python3
"""Runs the table of README.md as a new user would: run.py [ROW...], for `make test-install`.

Needs root, x86-64 and micromamba. The clean systems get the last commit, and the wheels come from the working tree.
Each row's output is in build/log/install-ROW.log.
"""

import functools
import gzip
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import emulated
import roots
from roots import ROOT, USER

PIP_INSTALL = "pip install --quiet --no-compile"  # Few of PyTorch's modules are ever imported.
VENV = "python3 -m venv ~/venv; . ~/venv/bin/activate"
CONDA = 'eval "$(micromamba shell hook --shell bash)"'


def make(*words):
    done = subprocess.run(["make", "--no-print-directory", *words], cwd=ROOT, stdout=subprocess.PIPE, text=True,
                          check=True)
    return done.stdout


def wheel(architecture):
    return Path(make("wheel", f"ARCHS={architecture}").splitlines()[-1])


def english():
    with gzip.open("/usr/share/dictd/gcide.dict.dz") as file:
        return file.read(500_000)[100_000:]


def as_user(system, installation, checks):
    """Installs as an ordinary user, and runs these checks of user.py."""
    (system.folder / "home/user/english.txt").write_bytes(english())
    system.run("chown -R user: /src")
    system.run(f"{installation}; cd; python3 /src/tests/install/user.py {checks}", USER)


def add_micromamba(system):
    program = shutil.which("micromamba") or sys.exit("test-install: this row needs micromamba on the PATH")
    shutil.copy(program, system.folder / "usr/local/bin")


def conda_python(version: str) -> str:
    """Return commands that install this Python and put it on the PATH, without the rest of a conda environment."""
    return (f"micromamba create --quiet --yes -p ~/python -c conda-forge python={version}; "
            "~/python/bin/python3 -m venv ~/venv; . ~/venv/bin/activate")


def from_source(version):
    with roots.debian(version, "make git python3-venv") as system:
        system.run("make demo")
        add_micromamba(system)
        python = VENV if version >= 13 else conda_python("3.12")  # Debian 12 has Python 3.11.
        as_user(system, f"tests/deps.sh build; {python}; {PIP_INSTALL} git+file:///src", "quickstart invitation")


def tests(version):
    with roots.debian(version, "make") as system:
        system.run("make test")


def from_conda():
    with roots.debian(11) as system:
        add_micromamba(system)
        as_user(system, f"{CONDA}; micromamba env create --quiet --yes -f environment.yml; micromamba activate diloco; "
                        f"{PIP_INSTALL} .", "quickstart")


def from_wheel():
    with roots.debian(11, "openssl") as system:
        add_micromamba(system)
        shutil.copy(wheel("amd64"), system.folder / "opt")
        # The system keeps its CAs where RHEL does.
        system.run("rm -r /etc/ssl /usr/lib/ssl; mkdir -p /etc/pki/tls/certs; "
                   "ln -s /home/user/trusted.pem /etc/pki/tls/certs/ca-bundle.crt")
        as_user(system, f"{conda_python('3.12')}; {PIP_INSTALL} /opt/*.whl; unset {' '.join(roots.CA_VARIABLES)}",
                "system_cas quickstart invitation")


def with_python(version):
    with roots.debian(11) as system:
        add_micromamba(system)
        shutil.copy(wheel("amd64"), system.folder / "opt")
        as_user(system, f"{CONDA}; micromamba create --quiet --yes -n python -c conda-forge python={version} pip; "
                        f"micromamba activate python; {PIP_INSTALL} /opt/*.whl", "quickstart notice")


def arm64():
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "english.txt").write_bytes(english())
        emulated.check(Path(folder), wheel("amd64"), wheel("arm64"), roots.bootstrapped(11, "arm64"))


def images():
    subprocess.run([ROOT / "tests/deps.sh", "build", "cluster", "push", "registry"], check=True)
    make(f"-j{os.cpu_count()}", "IMAGE_TAG=test", "images")  # The cluster's runner expects them.
    with roots.debian(13, "make skopeo") as system:
        system.release("make release-images")  # So that the cluster is not held during the compilation.
        variables = {**os.environ, "INSTALL_SYSTEM": str(system.folder), "TEST_SECONDS": "1800", "KUBECONFIG": ""}
        subprocess.run(["tests/cluster/run.py", "--build", "build/release", "tests/install/released_images.py"],
                       cwd=ROOT, env=variables, check=True)


ROWS = {
    "wheel": from_wheel,
    "arm64": arm64,
    **{f"python-{version}": functools.partial(with_python, version) for version in ("3.12", "3.15")},
    "images": images,
    "conda": from_conda,
    **{f"debian-{version}": functools.partial(from_source, version) for version in (12, 13)},
    **{f"debian-{version}-tests": functools.partial(tests, version) for version in (12, 13)},
}


def passes(row):
    log = ROOT / f"build/log/install-{row}.log"
    log.parent.mkdir(parents=True, exist_ok=True)
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("MAKE", "MFLAGS", "ONLY"))}
    started, cpu = time.monotonic(), sum(os.times()[2:4])
    with log.open("w") as output:
        code = subprocess.call([sys.executable, "-u", __file__, "--row", row], env=variables,
                               stdout=output, stderr=output)
    cost = f"{time.monotonic() - started:.0f} s, CPU {sum(os.times()[2:4]) - cpu:.0f} s"
    lines = log.read_text(errors="replace").splitlines()
    shown = lines[-40:] if code else [line for line in lines if line.startswith("checked: ")]
    print(f"  {'FAIL' if code else 'ok  '} {row} ({cost})", *shown, sep="\n       ", flush=True)
    return code == 0


def main(rows):
    if rows[:1] == ["--row"]:
        return ROWS[rows[1]]()
    if unknown := set(rows) - set(ROWS):
        return f"test-install: no row {', '.join(sorted(unknown))}; there are: {' '.join(ROWS)}"
    if os.geteuid() != 0:
        return "test-install: debootstrap and mount namespaces need root"
    results = [passes(row) for row in rows or ROWS]
    print(f"test-install: {results.count(True)} passed, {results.count(False)} failed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
