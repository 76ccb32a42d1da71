"""Finds the files that a test depends on, and makes a key of their contents. When in doubt, a test depends on a file.

Every test depends on the product, on the scripts in tests/ that pin versions, and on the settings in its environment.
It also depends on the shared files of its folders (catalog.py), and on every test, example, release script or page that
it imports or names, directly or through those.
"""
from __future__ import annotations

import contextlib
import fnmatch
import functools
import hashlib
import json
import os
import pathlib
import platform
import re
import subprocess
import tempfile
from collections.abc import Iterable, Mapping

from catalog import EVERYTHING, ROOT, RUNNER_SUITES, Test

FOLLOWED = ("tests/", "docs/", "release/")
UNIT_DATA = ("crds/", "helm/", "tests/fuzz/corpus/")
# Every runner reads the durations, but only for its timeouts, and they are rewritten after each release.
NO_INPUT = ("tests/durations.txt", "tests/verdict/")
# The verdict writes these, so they are not even inputs of the checks of the whole tree.
BASES, SAVED = "tests/verdict/bases.txt", "tests/verdict/saved.jsonl"
OWN_TEST = re.compile(r"tests/\w+/(test|long|fuzz)_\w+\.(c|py|sh)$")
CODE = (".py", ".sh", ".c", ".h")
FILE_NAME = re.compile(r"(?<![\w./-])[\w./-]*\w\.\w+")
COMMENT = re.compile(r'^ *# .*|  # .*|^ */\* .*?\*/|^ \* .*|(?:^#!.*\n|\A|:\n +)"""(?s:.*?)"""', re.M)
ALL_PAGES = re.compile(r"(?<!!)\*\.md\b")  # With "!", a pattern leaves the pages out.
COMPUTED_PAGE = "{}.md"
QUOTED = re.compile(r"""(?<=["'])[\w/-]+(?=["'{])""")
IMPORT = re.compile(r"^\s*(?:from (?:[\w.]*\.)?(\w*) )?import (\([^)]*\)|[^#\n]*)", re.M)
SETTING = re.compile(r"""(?:getenv\(|environ(?:\.get\(|\.pop\(|\[))["']([A-Z]\w+)|\$\{([A-Z]\w+):?[-+]""")
BUILD_SETTINGS = {"CC", "CFLAGS", "CPPFLAGS", "LDFLAGS", "PKG_CONFIG", "PKG_CONFIG_PATH", "DEBUG", "MINUTES"}
# These say where things are, or how many tests run at a time and for how long.
NO_SETTING = {"PATH", "TMPDIR", "XDG_CACHE_HOME", "SSL_CERT_FILE", "DEBIAN_MIRROR", "DILOCO_CLUSTER_CACHE",
              "DILOCO_CLUSTER_DIR", "OLD_TREES", "CHANGED", "TESTS_BEGAN", "CI_BASE", "CI_MINUTES", "INTEGRATION_JOBS",
              "UNIT_JOBS", "UNIT_PART", "UNIT_TIMEOUT_SECONDS", "TEST_SECONDS", "SAN", "ONLY"}


def is_product(path: str) -> bool:
    return not path.startswith(("tests/", "docs/")) and not path.endswith(".md")


def git_files(*kinds: str) -> list[str]:
    return subprocess.run(["git", "ls-files", "-z", *kinds, "--exclude-standard"], cwd=ROOT, capture_output=True,
                          text=True, check=True).stdout.split("\0")[:-1]


def join_paths(text: str) -> str:
    """Turns pathlib's "a" / "b" into "a/b"."""
    return re.sub(r"""["'] / f?["']""", "/", text)


def mentions(text: str) -> list[str]:
    """File names with the folders that stand before them, and "NAME.py" for each imported module."""
    text = join_paths(COMMENT.sub("", text))
    names = {re.sub(r"^[./]*/", "", name) for name in FILE_NAME.findall(text)}
    for module, imported in IMPORT.findall(text):
        names |= {f"{module}.py", *(os.path.join(module, f"{word}.py") for word in re.findall(r"\w+", imported))}
    names |= {"*.md"} if ALL_PAGES.search(text) else {COMPUTED_PAGE} if "}.md" in text else set()
    return sorted(names)


class Tree:
    """The checkout's files as they are now. What it has read is cached by each file's size and time."""

    def __init__(self, environment: Mapping[str, str] = os.environ) -> None:
        listed = git_files("--cached", "--others")
        self.cache_file, self.cache, self.has_read = ROOT / "build/verdict/files.json", {}, False
        with contextlib.suppress(OSError, ValueError):
            self.cache = json.loads(self.cache_file.read_text())
        if self.cache.get("") != (rules := hashlib.sha256(pathlib.Path(__file__).read_bytes()).hexdigest()):
            self.cache = {"": rules}
        self.files = {path: entry for path in listed if path not in (BASES, SAVED) and (entry := self.read(path))}
        self.product = {path for path in self.files if is_product(path) or re.fullmatch(r"tests/\w+\.sh", path)}
        self.by_name: dict[str, list[str]] = {}
        for path in self.files:
            if (path.startswith(FOLLOWED) or not path.endswith(CODE)) and not path.startswith(NO_INPUT):
                self.by_name.setdefault(os.path.basename(path), []).append(path)
        self.setting_names = BUILD_SETTINGS.union(*(entry["settings"] for entry in self.files.values())) - NO_SETTING
        self.given = {name: value for name, value in sorted(environment.items())
                      if name in self.setting_names and value}
        for method in ("resolve", "named", "words", "shared", "digest", "backdated"):
            setattr(self, method, functools.cache(getattr(self, method)))

    def read(self, path: str) -> dict | None:
        try:
            status = os.stat(os.path.join(ROOT, path))
            stamp = [status.st_ctime_ns, status.st_size, status.st_ino]
            if self.cache.get(path, {}).get("stamp") == stamp:
                return self.cache[path]
            content = (ROOT / path).read_bytes()
        except (FileNotFoundError, IsADirectoryError):
            return None
        text = content.decode(errors="replace") if path.startswith(FOLLOWED) and path.endswith(CODE) else ""
        settings = {"".join(groups) for groups in SETTING.findall(text)} if path.startswith("tests/") else ()
        self.has_read = True
        self.cache[path] = {"stamp": stamp, "mentions": mentions(text), "settings": sorted(settings),
                            "digest": f"{hashlib.sha256(content).hexdigest()} {bool(status.st_mode & 0o100)}"}
        return self.cache[path]

    def save(self) -> None:
        if self.has_read:
            self.cache_file.parent.mkdir(parents=True, exist_ok=True)
            with tempfile.NamedTemporaryFile("w", dir=self.cache_file.parent, delete=False) as file:
                file.write(json.dumps(self.cache))
            os.replace(file.name, self.cache_file)

    def resolve(self, name: str) -> list[str]:
        if name == "*.md":
            return [path for path in self.files if path.endswith(".md")]
        candidates = self.by_name.get(os.path.basename(name), [])
        return [name] if name in candidates else [path for path in candidates if path.endswith(f"/{name}")]

    def named(self, path: str) -> set[str]:
        return {found for name in self.files[path]["mentions"] for found in self.resolve(name)}

    def reached(self, paths: Iterable[str], unread: frozenset[str] = frozenset()) -> set[str]:
        found = set(paths) & self.files.keys()
        new = found
        while new := set().union(*map(self.named, new)) - found - unread:
            found = found | new
        return found | (self.computed_pages(found) - unread)

    def words(self, path: str) -> set[str]:
        text = (ROOT / path).read_text(errors="replace") if path.endswith(CODE) else ""
        return set(QUOTED.findall(join_paths(text)))

    def computed_pages(self, paths: set[str]) -> set[str]:
        """Where code computes a page's name, that may be any quoted word, in a folder that this code names."""
        def quoted(paths: Iterable[str]) -> set[str]:
            return set().union(*map(self.words, paths))

        computing = [path for path in paths if COMPUTED_PAGE in self.files[path]["mentions"]]
        if not computing:
            return set()
        folders = {"", *(word.strip("/") for word in quoted(computing))}
        pages = (page for word in quoted(paths) for page in self.resolve(f"{word}.md"))
        return {page for page in pages if os.path.dirname(page) in folders}

    def shared(self, folders: tuple[str, ...]) -> frozenset[str]:
        """The product, and the files of these folders that are neither tests nor pages."""
        if folders == EVERYTHING:
            return frozenset(self.files)
        found = {path for path in self.files
                 if path.startswith(folders) and not path.endswith(".md") and not OWN_TEST.match(path)}
        headers = {path for path in self.reached(path for path in found if path.endswith(".c")) if path.endswith(".h")}
        return frozenset(self.product | found | headers)

    def digest(self, paths: frozenset[str]) -> str:
        lines = "".join(f"{path} {self.cache[path]['digest']}\n" for path in sorted(paths))
        return hashlib.sha256(lines.encode()).hexdigest()

    def inputs(self, test: Test) -> tuple[frozenset[str], frozenset[str]]:
        unread = frozenset(path for pattern in test.unread for path in fnmatch.filter(self.files, pattern))
        return self.shared(test.folders) - unread, frozenset(self.reached(test.files, unread))

    def changed_since(self, test: Test, time_ns: int) -> list[str]:
        return sorted({path for paths in self.inputs(test) for path in paths
                       if self.cache[path]["stamp"][0] >= time_ns})

    def backdated(self) -> list[str]:
        """The files that were put in place with an older time, as by mv or cp -p. Make may not have built those."""
        times = ((path, os.stat(ROOT / path)) for path in self.files if not path.endswith((".md", ".py", ".sh")))
        return [path for path, status in times if status.st_ctime > status.st_mtime + 1]

    def settings(self, test: Test) -> dict[str, str]:
        """The tier of an integration test is part of its name."""
        return {name: value for name, value in self.given.items() if name != "TIER" or test.suite.startswith("unit")}

    def key_of(self, test: Test, *parts: object) -> str:
        return hashlib.sha256(json.dumps([machine(), test.name, self.settings(test), *parts]).encode()).hexdigest()

    def key(self, test: Test) -> str:
        """The key includes the test's command, except in the runners' suites, which several commands can start."""
        command = [] if test.suite in RUNNER_SUITES else [word for word in test.command if not word.startswith("-j")]
        return self.key_of(test, [self.digest(paths) for paths in self.inputs(test)], *command)

    def program_key(self, test: Test, program: str) -> str:
        """A second key for a unit test, which stays the same while no change reaches its program or its data."""
        read = {path for path in self.reached(test.files) if not path.endswith((".c", ".h"))}
        data = frozenset(path for path in self.product | self.shared(test.folders)
                         if path.startswith(UNIT_DATA) or path == "tests/run_unit.sh")
        return self.key_of(test, self.read(program)["digest"], self.digest(data), self.digest(frozenset(read)))


@functools.cache
def machine() -> list[str]:
    files = [pathlib.Path(name) for name in ("/etc/os-release", "/etc/debian_version")]
    return [platform.machine(), *(file.read_text() for file in files if file.exists())]
