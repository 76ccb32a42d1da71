"""Installs a submitted job's requirements, in the versions that its first learner has installed.

The job keeps those versions for each program and kind of image. It also keeps the installed files, so that later pods
need no package index. start.py imports this module. It uses only the standard library and `_core`."""
from __future__ import annotations

import contextlib
import importlib
import importlib.metadata
import io
import json
import os
import platform
import shutil
import site
import subprocess
import sys
import threading
import time
import types
import venv
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NoReturn

HERE = Path(__file__).resolve().parent
FOLDER = HERE / "requirements"
PACKAGES = FOLDER / "lib" / f"python{sys.version_info.major}.{sys.version_info.minor}" / "site-packages"
NO_GIT = ". This image has no git: for a git+https URL, use https://github.com/OWNER/REPO/archive/COMMIT.tar.gz"
FIRST_SECONDS = 3.0  # A new job's syncer may still be starting, and pip need not wait for it.
SHOW_SECONDS = 5.0
SYNCER_SECONDS = 1200.0  # The learner cannot train without that syncer anyway.

# Importing the package itself would install its hooks, and cost time.
sys.modules["diloco_core"] = types.ModuleType("diloco_core")
sys.modules["diloco_core"].__path__ = [str(HERE / "python/diloco/_core")]
archives = importlib.import_module("diloco_core.archives")
artifacts = importlib.import_module("diloco_core.artifacts")


def _image_folders() -> list[str]:
    return [*([site.getusersitepackages()] if site.ENABLE_USER_SITE else []), *site.getsitepackages()]


def _create() -> None:
    """Create a virtual environment on top of the image's packages, which this user cannot write to.

    `pip install --target` would download PyTorch again, and `--user` fails if the image uses a virtual environment."""
    venv.create(FOLDER, clear=True, symlinks=True)
    (PACKAGES / "image.pth").write_text(
        "".join(f"import site; site.addsitedir({path!r})\n" for path in _image_folders()), encoding="utf-8")


def _pip(requirements: str, versions: str | None) -> bool:
    _create()
    (FOLDER / "versions.txt").write_text(versions or "")
    return subprocess.run(
        [FOLDER / "bin/python", "-m", "pip", "install", "--no-cache-dir", "--disable-pip-version-check",
         "--requirement", requirements, "--constraint", FOLDER / "versions.txt"], check=False).returncode == 0


def _installed() -> list[importlib.metadata.Distribution]:
    return list(importlib.metadata.Distribution.discover(path=[str(PACKAGES)]))


def _versions() -> str:
    """A local label, as in 2.7.0+cu128, may not exist for another architecture."""
    return "".join(sorted(f"{each.name}=={each.version.partition('+')[0]}\n" for each in _installed()))


class _Job:
    """What the job keeps of this program's requirements."""

    def __init__(self, pod: Path) -> None:
        names = [path.name for folder in _image_folders() for path in Path(folder).glob("*.*-info")]
        image = archives.key(sys.version, sys.executable, platform.machine(), *platform.libc_ver(), *sorted(names))
        self._program = f"requirements-{os.environ['DILOCO_PROGRAM']}-"
        self._name, self._offers = self._program + image, pod / "offers"
        self._list = f"revisions/{self._name}.txt"
        self._client = artifacts.Client(patience=FIRST_SECONDS)

    def _archive(self, versions: str, is_native: bool) -> str:
        return f"{self._name}-{archives.key(versions, archives.hardware() if is_native else '')}"

    def _read(self, is_wanted: Callable[[str], bool]) -> str | None:
        stored = self._client.list("revisions")
        name = next(filter(is_wanted, sorted(stored)), None)
        return b"".join(self._client.read(name, stored[name])).decode() if name else None

    def versions(self) -> tuple[str | None, str | None]:
        """Return the stored versions for this kind of image, and those for any kind."""
        with contextlib.suppress(OSError):
            return self._read(self._list.__eq__), self._read(lambda name: self._program in name)
        return None, None

    def settle(self, proposal: str | None) -> str | None:
        """Return the versions of the first learner that has proposed any."""
        self._client.patience = artifacts.PATIENCE_SECONDS if proposal is None else SYNCER_SECONDS
        try:
            if proposal is not None:
                with contextlib.suppress(artifacts.RefusedError):  # Its volume is full, or it is of 0.8.0.
                    self._client.write(self._list, io.BytesIO(proposal.encode()), len(proposal.encode()))
            return self._read(self._list.__eq__) or proposal
        except (artifacts.RefusedError, artifacts.UnsupportedError):
            return proposal
        except OSError as error:
            if proposal is not None:
                sys.exit(f"cannot ask the job's first syncer which versions its learners have: {error}")
            return None

    def fetch(self, versions: str) -> bool:
        self._client.patience = artifacts.PATIENCE_SECONDS
        try:
            stored = self._client.list("cache")
            for name in stored.keys() & {f"cache/{self._archive(versions, is_native)}" for is_native in (False, True)}:
                with archives.fetched(self._client, name, stored[name], HERE) as folder:
                    shutil.rmtree(FOLDER, ignore_errors=True)
                    (folder / "requirements").rename(FOLDER)
                    built = [path.relative_to(folder / "code") for path in archives.files_below(folder / "code")]
                    for path in built:  # The working folder is root's, so its attributes cannot be copied.
                        path.parent.mkdir(parents=True, exist_ok=True)
                        path.unlink(missing_ok=True)
                        shutil.copy2(folder / "code" / path, path, follow_symlinks=False)
                self.offer(versions, built)
                return True
        except OSError as error:
            print(f"diloco: pip runs again, since the stored requirements cannot be used: {error}", file=sys.stderr)
        return False

    def offer(self, versions: str, code: list[Path]) -> None:
        """Have the pod store these once its learner has trained (warm_start.py)."""
        # pip gives a wheel that it has compiled itself a plain `linux` tag.
        is_native = any("-linux_" in (each.read_text("WHEEL") or "") for each in _installed())
        files = {str(path.relative_to(HERE)): str(path) for path in archives.files_below(FOLDER)}
        files.update({f"code/{path}": str(path.absolute()) for path in code})
        self._offers.mkdir(exist_ok=True)
        for name, text in ((f"{self._name}.txt", versions),
                           (f"{self._archive(versions, is_native)}.json", json.dumps(files))):
            (self._offers / "draft").write_text(text)
            (self._offers / "draft").replace(self._offers / name)


def _built_in_place(since_ns: int) -> list[Path]:
    """Return what editable installs have written beside the code."""
    is_editable = any('"editable": true' in (each.read_text("direct_url.json") or "") for each in _installed())
    files = archives.files_below(Path()) if is_editable or any(PACKAGES.glob("*.egg-link")) else ()
    return [path for path in files if path.lstat().st_ctime_ns >= since_ns]


def _fail(requirements: str, versions: str | None) -> NoReturn:
    remedy = (". The job needs the versions that its first learner has installed: make those available again, or edit "
              "that file and submit it to choose others")
    sys.exit(f"pip could not install {requirements}; its messages are above{remedy if versions else ''}"
             f"{'' if shutil.which('git') else NO_GIT}")


def _install(requirements: str, job: _Job) -> None:
    (HERE / "began").touch()  # File times come from a coarser clock than time.time().
    (versions, similar), proposal = job.versions(), None
    if versions is None:
        # The versions for another kind of image may not exist for this one.
        if _pip(requirements, similar) or (similar and _pip(requirements, None)):
            proposal = _versions()
        if (versions := job.settle(proposal)) is None:
            _fail(requirements, None)
    if versions != proposal:
        if job.fetch(versions):
            print("diloco: fetched the requirements that an earlier learner has installed", file=sys.stderr)
            return
        if not _pip(requirements, versions):
            _fail(requirements, versions)
    job.offer(versions, _built_in_place((HERE / "began").stat().st_ctime_ns))


@contextlib.contextmanager
def _shown() -> Iterator[None]:
    """Let `diloco status` show that this learner is installing."""
    def repeat() -> None:
        client = artifacts.Client(patience=1)
        while True:
            is_done = done.is_set()
            with contextlib.suppress(OSError):
                client.call("installing", done=int(is_done))
            if is_done:
                return
            done.wait(SHOW_SECONDS)

    done, thread = threading.Event(), threading.Thread(target=repeat, daemon=True)
    thread.start()
    yield
    done.set()
    thread.join(1)


def install(requirements: str) -> None:
    """Fill FOLDER, unless an earlier start of the container has done so."""
    done, began = HERE / "installed", time.monotonic()
    if done.exists():
        return
    if pod := os.environ.get("DILOCO_AGENT_DIR"):
        with _shown():
            _install(requirements, _Job(Path(pod)))
    elif not _pip(requirements, None):  # An invited site has no access to the job's files.
        _fail(requirements, None)
    (FOLDER / "hook").mkdir(exist_ok=True)
    shutil.copyfile(HERE / "requirements_hook.py", FOLDER / "hook" / "sitecustomize.py")
    done.touch()
    print(f"diloco: the requirements took {time.monotonic() - began:.1f} s", file=sys.stderr)
