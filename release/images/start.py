"""Starts a submitted command in a learner's container, which has PyTorch and nothing of ours.

    python3 start.py --code FOLDER [--requirements FILE] -- COMMAND...

Unpacks the code into the working folder, installs the requirements, and becomes the command, under
diloco-agent. It lies beside the Python package, in a volume that outlives a restart of the container.
Standard library only.
"""

import argparse
import io
import os
import signal
import sys
import tarfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
EXIT_USAGE = 2  # The operator does not restart a learner that exits with this.


def prepend(variable: str, folder: Path) -> None:
    os.environ[variable] = os.pathsep.join(filter(None, [str(folder), os.environ.get(variable)]))


def unpack(code: Path) -> None:
    """Extract the archive whose parts are the files in `code`."""
    data = b"".join(part.read_bytes() for part in sorted(code.glob("part-*")))
    with tarfile.open(fileobj=io.BytesIO(data), mode="r:gz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall()


def use_requirements(file: str) -> None:
    sys.path.insert(0, str(HERE))  # An image may set PYTHONSAFEPATH.
    import installer

    installer.install(file)
    prepend("PATH", installer.FOLDER / "bin")
    prepend("PYTHONPATH", installer.PACKAGES)  # For programs such as torchrun, which name the image's interpreter.
    prepend("PYTHONPATH", installer.FOLDER / "hook")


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
        use_requirements(options.requirements)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these, and the command would inherit that.
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvp(command[0], command)
    except OSError as error:
        print(f"cannot run {command[0]} in the learner's image: {error.strerror}", file=sys.stderr)
        sys.exit(EXIT_USAGE)


if __name__ == "__main__":
    main()
