"""Starts a submitted command in a learner's container, which has PyTorch and nothing of ours.

    python3 start.py --code FOLDER [--requirements FILE] -- COMMAND...

Unpacks the code into the working folder, installs the requirements, and becomes the command, under
diloco-agent. It lies beside the Python package, in a volume that outlives a restart of the container.
Standard library only.
"""

import argparse
import io
import os
import shutil
import signal
import site
import subprocess
import sys
import tarfile
import venv
from pathlib import Path

HERE = Path(__file__).resolve().parent
EXIT_USAGE = 2  # The operator does not restart a learner that exits with this.
NO_GIT = ". This image has no git: for a git+https URL, use https://github.com/OWNER/REPO/archive/COMMIT.tar.gz"


def prepend(variable: str, folder: Path) -> None:
    os.environ[variable] = os.pathsep.join(filter(None, [str(folder), os.environ.get(variable)]))


def unpack(code: Path) -> None:
    """Extract the archive whose parts are the files in `code`."""
    data = b"".join(part.read_bytes() for part in sorted(code.glob("part-*")))
    with tarfile.open(fileobj=io.BytesIO(data), mode="r:gz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall()


def install(requirements: str) -> None:
    """Install into a virtual environment on top of the image's packages, which this user cannot write to.

    `pip install --target` would download PyTorch again, and `--user` fails if the image uses a virtual environment.
    """
    folder = HERE / "requirements"
    packages = folder / "lib" / f"python{sys.version_info.major}.{sys.version_info.minor}" / "site-packages"
    done = folder / "installed"
    if not done.exists():
        venv.create(folder, clear=True, symlinks=True)
        image = [*([site.getusersitepackages()] if site.ENABLE_USER_SITE else []), *site.getsitepackages()]
        (packages / "image.pth").write_text(
            "".join(f"import site; site.addsitedir({path!r})\n" for path in image), encoding="utf-8")
        pip = [str(folder / "bin" / "python"), "-m", "pip", "install", "--no-cache-dir", "--disable-pip-version-check"]
        if subprocess.run([*pip, "--requirement", requirements], check=False).returncode != 0:
            hint = "" if shutil.which("git") else NO_GIT
            sys.exit(f"pip could not install {requirements}; its messages are above{hint}")
        (folder / "hook").mkdir()
        shutil.copyfile(HERE / "requirements_hook.py", folder / "hook" / "sitecustomize.py")
        done.touch()
    prepend("PATH", folder / "bin")
    prepend("PYTHONPATH", packages)  # For programs such as torchrun, which name the image's interpreter.
    prepend("PYTHONPATH", folder / "hook")


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--code", type=Path, required=True)
    parser.add_argument("--requirements")
    separator = sys.argv.index("--")
    options, command = parser.parse_args(sys.argv[1:separator]), sys.argv[separator + 1:]
    unpacked = HERE / "unpacked"
    if not unpacked.exists():
        unpack(options.code)
        unpacked.touch()
    prepend("PYTHONPATH", HERE / "python")
    if options.requirements:
        install(options.requirements)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these, and the command would inherit that.
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvp(command[0], command)
    except OSError as error:
        print(f"cannot run {command[0]} in the learner's image: {error.strerror}", file=sys.stderr)
        sys.exit(EXIT_USAGE)


if __name__ == "__main__":
    main()
