"""Runs a seeded script with slow saves beside slow uploads, in virtual time, and judges whole folders.

Whatever is stored or exported must be the script's folder of one instant, apart from logs and from what is named."""
import os
import re

from .ensemble import check
from .results_world import LocalWorld, Pod, Urgency, World, tree

LARGE = 100  # Above results_world.LARGE_BYTES.
FRESH_SECONDS = 40
LOGS = {"log", "journal"}  # The first stays open.
SIZES = 12, 60, 130  # On either side of results_world.LARGE_BYTES and COPIED_BYTES.


class Script(World):
    """Each generator yields the seconds until its next operation. `states` has the folder after each of them."""

    def begin(self, root):
        self.root, self.files, self.states, self.due_ns = root, {}, [(0, {}, set())], self.now_ns
        self.program, self.was_whole, self.was_stored = self.train(), set(), set()
        self.step_seconds = self.random.choice((0.3, 0.9, 3))

    def wait(self, seconds):
        end_ns = self.now_ns + int(seconds * 1e9)
        while self.program and self.due_ns <= end_ns:
            self.now_ns = max(self.now_ns, self.due_ns)
            self.due_ns = self.now_ns + int(next(self.program) * 1e9)
            self.states.append((self.now_ns, dict(self.truth), set(self.files)))
        self.now_ns = end_ns

    def content(self, size):
        self.count += 1
        return (f"<{self.count}>" * size).encode()[:size]

    def put(self, name, data):
        if name not in self.files:
            (self.root / name).parent.mkdir(exist_ok=True)
            self.files[name] = (self.root / name).open("ab" if name in LOGS else "wb", buffering=0)
        self.files[name].write(data)
        os.utime(self.root / name, ns=(self.now_ns, self.now_ns))

    def append(self, name, size):
        """Logs begin small, and soon have at least that size."""
        earlier = self.truth.get(name, b"")
        is_stored = name in self.was_stored
        self.put(name, added := b"." * max(1, min(size - len(earlier), 20) * is_stored))
        self.note(name, earlier + added)

    def save(self, name, size, seconds):
        self.trace += [(self.now_ns, "save", name, seconds)] * (name != "history.tmp")
        content = self.content(size)
        for part in (content[:size // 4], content[size // 4:-1]):
            self.put(name, part)
            yield seconds / 2
        self.put(name, content[-1:])
        self.files.pop(name).close()
        self.note(name, content)
        yield 0.01

    def rename(self, old, new):
        (self.root / old).rename(self.root / new)
        self.renamed[(self.root / new).stat().st_ino] = self.now_ns
        for name, content in list(self.truth.items()):
            if f"{name}/".startswith(f"{old}/"):
                self.note(name, None)
                self.note(new + name[len(old):], content)
        yield 0.01

    def rotate(self, seconds):
        old, new = [name for name in self.truth if name.startswith("checkpoint")], f"checkpoint-{self.count}"
        folder = self.random.choice((new, f"tmp-{new}"))
        for name, size in (("config", 8), ("shard-0", LARGE), ("shard-1", LARGE), ("done", 8)):
            yield from self.save(f"{folder}/{name}", size, seconds if size == LARGE else 0.01)
        if folder != new:
            yield from self.rename(folder, new)
        (self.root / "last").unlink(missing_ok=True)
        (self.root / "last").symlink_to(new)
        for name in self.random.sample(old, len(old)):
            self.delete(self.root, name)
            yield 0.01

    def train(self):
        habits = self.random.sample(("history", "table", *sorted(LOGS)), self.random.randrange(4))
        while True:
            size = self.random.choice(SIZES)
            for _ in range(int(self.random.choice((3, 10, 60)) / self.step_seconds)):
                if "history" in habits:
                    yield from self.save("history.tmp", size, 0.01)
                    yield from self.rename("history.tmp", "history")
                if "table" in habits:  # It stays open, and is rewritten in place.
                    self.put("table", content := self.content(12))
                    self.files["table"].seek(0)
                    self.note("table", content)
                if "log" in habits and self.random.random() < 0.1:
                    self.append("log", size)
                if "journal" in habits:
                    self.append("journal", size)
                    self.files.pop("journal").close()
                yield self.step_seconds
            seconds = self.random.choice((0.02, 1, 5, 70))
            if self.random.random() < 0.5:
                yield from self.rotate(seconds)
            else:
                yield from self.save("best", self.random.choice((20, LARGE, LARGE + 9)), seconds)
                yield from self.save("score", 8, 0.01)

    def stop(self):
        self.program = None
        for file in self.files.values():
            file.close()

    def judge(self, state):
        """Return the exported files, and the number of the latest state that they fit."""
        (self.folder / "out").mkdir(exist_ok=True)
        warnings = self.ask("export", state, self.folder / "out")
        found = tree(self.folder / "out/artifacts/results")
        partial = set(re.findall(r"results/(\S+) may be incomplete", warnings))
        lacking = set(re.findall(r"(?:results|replaced/\d+)/(\S+) was .*(?:is rewritten|script failed)", warnings))
        check("results/last" not in warnings, f"a link counts as a loss: {warnings}")
        for name, content in found.items():
            is_whole = content in self.versions.get(name, ())
            check(is_whole or name in partial, f"a part of {name} passes for whole: {warnings}")
            check(is_whole or name not in self.was_whole or name.endswith("tmp"), f"a part has replaced {name}")
        self.was_whole, self.was_stored = found.keys() - partial, found.keys()

        def fits(name, truth, opened):
            if name in LOGS:
                return found.get(name, b"").startswith(truth.get(name, b""))
            return found.get(name) == truth.get(name) or name in lacking or (
                name in opened and self.is_named(name, warnings))

        for number in reversed(range(len(self.states))):
            _, truth, opened = self.states[number]
            if all(fits(name, truth, opened) for name in found.keys() | truth.keys()):
                self.right += len(found)
                return found, number
        return check(False, f"out of order: the script never had {found}: {warnings}")


class LocalScript(Script):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        LocalWorld.create(self)
        self.begin(self.run / "results")

    def step(self):
        self.wait(self.random.choice((0.5, 3, 20)))
        check(self.judge(self.run / "state/shard-0")[1] == len(self.states) - 1, "the export is not current")

    def end(self):
        self.stop()


class PodScript(Script):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.state, self.is_full, self.program, self.found = self.folder / "state", False, None, {}
        self.chunk_seconds, self.chunks = self.random.choice((0.001, 0.3, 3)), []
        self.ask("start", self.state / "artifacts")
        self.pod = Pod(self, 0)
        self.begin(self.pod.root)

    def on_request(self, _pod, verb, _name):
        if verb == "write":
            self.chunks.append(self.now_ns)
            self.wait(self.chunk_seconds)
        if verb in ("write", "remove", "commit") and tree(self.state / "artifacts/results") != self.found:
            self.found, _ = self.judge(self.state)  # The pod may be lost after any request.

    def step(self):
        for _ in range(2):
            self.wait(1)
            self.pod.results.store()
        for name in {"history", "table", "score", *LOGS} & self.truth.keys():
            since_ns = self.now_ns
            for at_ns, truth, _ in reversed(self.states):
                if truth.get(name) == self.found.get(name):
                    break
                since_ns = at_ns
            uploading = self.chunk_seconds * sum(at_ns >= since_ns for at_ns in self.chunks)
            is_part = self.found.get(name) not in {None, *self.versions[name]}
            check(is_part or (self.now_ns - since_ns) / 1e9 <= FRESH_SECONDS + uploading, f"{name} starves")

    def end(self):
        self.has_failed = self.random.random() < 0.7
        self.wait(self.random.random() * 20)
        while not self.has_failed and self.files.keys() - {"table", "log"}:
            self.wait(0.1)
        self.stop()
        self.trace.append((self.now_ns, "end", self.has_failed))
        self.pod.results.flush(Urgency.ENDED)
        found, number = self.judge(self.state)
        check(number == len(self.states) - 1 and (self.has_failed or found == self.truth), f"it ends with {found}")
        self.has_failed = False
        successor = Pod(self, 1)
        successor.results.fetch()
        check(tree(successor.root) == found, "the successor has another folder")
