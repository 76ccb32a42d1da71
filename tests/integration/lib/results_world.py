"""Simulates a job's results folder in virtual time, and compares each export with a plain model of that folder.

The pods run the package's own code on real files, and tool_results.c runs the syncer's, without a network."""
import contextlib
import hashlib
import io
import itertools
import os
import pathlib
import random
import re
import shutil
import subprocess
import sys
import urllib.parse
from unittest import mock

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[3] / "worker" / "python"))
from diloco._core import results_folder, results_plan  # noqa: E402
from diloco._core.artifacts import RefusedError  # noqa: E402
from diloco._core.results_plan import Entry, Urgency, printable  # noqa: E402

from .ensemble import check  # noqa: E402

CHUNK_BYTES = 16  # So that small files take several requests.
LARGE_BYTES, COPIED_BYTES = 50, 120
NAMES = ["log", "best", "last", "eval", "eval/a", "eval/b", "eval/a/deep", "a b/é*[x] ", "\udcff"]
ODD = ["line\nbreak", "n" * 241]
LINK = b"a symbolic link"
GONE = -9  # enum dl_rc
SETTLING = (0, 2, 61, 2, 11)  # Seconds between passes, after which all that can be stored is, and all pods know it.


class KilledError(BaseException):
    """Ends a pod in the middle of a pass."""


class Clock:
    """Stands for the module `time` in the package."""
    world = None

    @classmethod
    def time_ns(cls):
        return cls.world.now_ns

    @classmethod
    def monotonic(cls):
        return (cls.world.now_ns - 17 * 10**17) / 1e9

    @classmethod
    def sleep(cls, seconds):
        cls.world.wait(seconds)


@contextlib.contextmanager
def scaled_down():
    """Give the package small sizes and virtual time. That includes ctimes, which no system call can set."""
    def observe(plan, found, *others, plain=results_plan.Plan.observe):
        plain(plan, {name: (stamp, max(stamp.modified, Clock.world.renamed.get(stamp.inode, 0)))
                     for name, (stamp, _) in found.items()}, *others)

    with (mock.patch.multiple(results_folder, CHUNK_BYTES=CHUNK_BYTES, COPIED_BYTES=COPIED_BYTES, time=Clock),
          mock.patch.object(results_plan, "LARGE_BYTES", LARGE_BYTES),
          mock.patch.object(results_plan.Plan, "observe", observe)):
        yield


class Tool:
    def __init__(self, build):
        self.process = subprocess.Popen([f"{build}/tools/results"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def ask(self, now_ns, command, first, second="", body=b""):
        self.process.stdin.write(os.fsencode(f"{now_ns}\t{command}\t{first}\t{second}\t{len(body)}\n") + body)
        self.process.stdin.flush()
        code, size = map(int, self.process.stdout.readline().split())
        return code, self.process.stdout.read(size)

    def close(self):
        self.process.stdin.close()
        check(self.process.wait() == 0, "the tool has failed")


def tree(folder):
    found, skipped = {}, len(str(folder)) + 1
    for parent, _, files in os.walk(folder):
        for path in (f"{parent}/{name}" for name in files):
            with open(path, "rb") as file:
                found[path[skipped:]] = file.read()
    return found


class World:
    """`truth` is the folder as it would be on one machine. `versions` has all that a name has ever held."""

    def __init__(self, tool, folder, seed):
        self.tool, self.folder, self.random, self.now_ns = tool, folder, random.Random(seed), 17 * 10**17
        self.truth, self.versions, self.checkpoint = {}, {}, None
        self.count, self.trace, self.right, self.named = 0, [], 0, 0
        self.has_exported, self.touched = False, set()  # The names that were written since the checkpoint.
        self.has_failed, self.renamed = False, {}  # When each inode was renamed.
        Clock.world = self

    def ask(self, command, first, second=""):
        code, answer = self.tool.ask(self.now_ns, command, first, second)
        check(code == 0, f"{command}: {answer}")
        return os.fsdecode(answer)

    def wait(self, seconds):
        self.now_ns += int(seconds * 1e9)

    # --- what scripts do ---

    def note(self, name, content):
        self.versions.setdefault(name, set()).add(content)
        self.truth.pop(name, None)
        self.truth.update({} if content is None else {name: content})

    def clear(self, root, name):
        """Delete what is in the way of this name."""
        for other in list(self.truth):
            if other.startswith(f"{name}/") or name.startswith(f"{other}/"):
                self.delete(root, other)
        if (root / name).is_dir():
            shutil.rmtree(root / name)
        (root / name).parent.mkdir(parents=True, exist_ok=True)

    def delete(self, root, name):
        (root / name).unlink()
        self.note(name, None)

    def write(self, root, name, mode="wb", size=None):
        self.count += 1
        content = (f"<{self.count}>" * 20).encode()[:size or self.random.choice((8, 16, 40, 40, 57))]
        self.clear(root, name)
        if self.truth.get(name) == LINK:
            self.delete(root, name)
        with (root / name).open(mode) as file:
            file.write(content)
        self.wait(0.001)
        os.utime(root / name, ns=(self.now_ns, self.now_ns))
        self.note(name, (self.truth.get(name, b"") if mode == "ab" else b"") + content)

    def operate(self, root, prefix):
        kind = self.random.choice(["write"] * 5 + ["append"] * 4 + ["rename", "delete"] * 2 + ["odd", "link"])
        name = prefix + self.random.choice(ODD if kind == "odd" else NAMES)
        own = sorted(one for one in self.truth if (one.startswith(prefix) if prefix else not one.startswith("pod")))
        old = self.random.choice(own) if own else None
        self.trace.append((kind, name, old))
        if kind in ("write", "append", "odd"):
            self.write(root, name, "ab" if kind == "append" else "wb")
        elif kind == "link" and name not in self.truth:
            self.clear(root, name)
            (root / name).symlink_to("/dev/null")
            self.note(name, LINK)
        elif kind == "delete" and old:
            self.delete(root, old)
        elif kind == "rename" and old and not (f"{old}/".startswith(f"{name}/") or name.startswith(f"{old}/")):
            name = self.random.choice([name] * 5 + [prefix + ODD[0]])
            self.clear(root, name)
            (root / old).rename(root / name)
            content = self.truth[old]
            self.note(old, None)
            self.note(name, content)

    # --- checks ---

    def export(self, state):
        """Export into the same folder each time. Every file must be one that a script had, whole."""
        out = self.folder / "out"
        out.mkdir(exist_ok=True)
        warnings = self.ask("export", state, out)
        found = tree(out / "artifacts/results")
        check(found.pop("the user's", None) == (b"notes" if self.has_exported else None), "the user's file is gone")
        for name, content in found.items():
            check(content in self.versions.get(name, ()), f"{name!r} never held {content}")
        if (out / "artifacts/results").is_dir():
            (out / "artifacts/results/the user's").write_bytes(b"notes")
            self.has_exported = True
        return found, warnings

    @staticmethod
    def is_named(name, warnings):
        return f"warning: {printable('results/' + name)} " in warnings

    def check_rollback(self, before, after, warnings):
        at_ns, then, counts = self.checkpoint
        self.trace.append(("rolled back to", at_ns, warnings))
        for name, content in before.items():
            is_named = bool(re.search(rf"replaced/\d+/{re.escape(name)} was set aside: it was written after", warnings))
            check(is_named == (name not in after), f"{name!r} is set aside without a word, or stays with one")
            is_earlier = any(content in one for one in counts.values())  # It may have been renamed since.
            check(is_named or is_earlier, f"{name!r} of the abandoned training stays")
            is_untouched = then.get(name) == content and name not in self.touched
            check(not (is_named and is_untouched), f"{name!r} is set aside, although it is from before")
        check(after.items() <= before.items(), "the rollback has added something")

    def take_checkpoint(self, found):
        self.wait(1)
        self.checkpoint = self.now_ns, found, {name: set(all_) for name, all_ in self.versions.items()}
        self.touched = set()
        self.wait(1)


class LocalWorld(World):
    """The scripts write to RUN/results."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.create()

    def note(self, name, content):
        super().note(name, content)
        self.touched.add(name)

    def create(self):
        self.count += 1
        self.run = self.folder / f"run-{self.count}"
        (self.run / "results").mkdir(parents=True)
        (self.run / "job.json").touch()
        (self.run / "state/shard-0/artifacts").mkdir(parents=True)
        (self.run / "state/shard-0/artifacts/results").symlink_to(self.run / "results")

    def compare(self):
        found, warnings = self.export(self.run / "state/shard-0")
        for name in found.keys() | self.truth.keys():
            is_refused = self.truth.get(name) == LINK or name in ODD
            check(self.is_named(name, warnings) if is_refused else found.get(name) == self.truth.get(name),
                  f"{name!r} is {found.get(name)} and not {self.truth.get(name)}: {warnings}")
            self.named, self.right = self.named + is_refused, self.right + (not is_refused)
        return found

    def step(self):
        kind = self.random.choice(["operate"] * 12 + ["export", "mirror", "move", "restore", "checkpoint", "rollback"])
        self.trace.append(kind)
        artifacts, bucket = self.run / "state/shard-0/artifacts", self.folder / "bucket"
        if kind == "operate":
            self.operate(self.run / "results", "")
        elif kind == "move":
            self.run = self.run.rename(f"{self.run}m")
        elif kind in ("mirror", "restore"):
            shutil.rmtree(bucket, ignore_errors=True)
            self.ask("snapshot", artifacts, bucket)
            if kind == "restore":
                self.create()
                self.ask("merge", self.run / "state/shard-0/artifacts", bucket)
                self.truth = {name: one for name, one in self.truth.items() if one != LINK and name not in ODD}
        elif kind == "checkpoint":
            self.take_checkpoint(self.compare())
        elif kind == "rollback" and self.checkpoint:
            before = self.compare()
            warnings = self.ask("rollback", artifacts, self.checkpoint[0])
            after = {name: one for name, one in before.items() if (self.run / "results" / name).exists()}
            self.check_rollback(before, after, warnings)
            for name in before.keys() - after.keys():
                self.note(name, None)
        else:
            self.compare()
        self.wait(self.random.choice((0.001, 1, 1000)))

    def end(self):
        self.compare()


class Pod:
    """Stands for the package's client, and lets things happen between two of its requests."""

    def __init__(self, world, number):
        self.world, self.prefix, self.folder = world, f"pod{number}/", world.folder / f"pod{number}"
        self.root = self.folder / "results"
        self.root.mkdir(parents=True)
        self.start()

    def start(self):
        self.results = results_folder.Results(self.folder, self, "learner", lambda: self.world.has_failed)
        self.results.fetch(self.world.random.choice((0, 50, 1 << 30)))

    def call(self, verb, name="", body=b"", **numbers):
        world = self.world
        world.wait(0.001)
        query = urllib.parse.urlencode({"name": os.fsencode(name).hex(), "full": int(world.is_full), **numbers})
        code, answer = world.tool.ask(world.now_ns, "call", verb, f"&{query}", body)
        world.on_request(self, verb, name)
        if code != 0:
            raise (FileNotFoundError if code == GONE else RefusedError)(answer.decode())
        return answer[:CHUNK_BYTES] if verb == "read" else answer


class ClusterWorld(World):
    """The first pod is the main one, and writes the shared names. Each pod also writes below a name of its own."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.state, self.bucket = self.folder / "state", self.folder / "bucket"
        self.is_full = self.is_disturbed = self.is_merge_due = False
        self.recent = {}  # What each name has held since all was last stored.
        self.accepted = {}  # What a name may hold besides the truth, until it is written again.
        self.has_lost = self.was_full = False
        self.ask("start", self.state / "artifacts")
        self.pods, self.number = [Pod(self, 0)], 3
        for name in self.random.sample(NAMES[:4], 3):  # So that the other pods and the bucket have copies to outdate.
            self.write(self.pods[0].root, name)
        self.settle()
        self.pods += [Pod(self, 1), Pod(self, 2)]
        if self.random.random() < 0.5:
            self.mirror()

    def note(self, name, content):
        self.recent.setdefault(name, {self.truth.get(name)}).add(content)
        self.touched.add(name)
        super().note(name, content)

    def owns(self, pod, name):
        return name.startswith(pod.prefix) or (pod is self.pods[0] and not name.startswith("pod"))

    def on_request(self, pod, verb, name):
        if not self.is_disturbed or verb not in ("write", "commit"):
            return
        name, draw = name[len("results/"):], self.random.random()
        if draw < 0.15 and verb == "write" and self.owns(pod, name) and self.truth.get(name, LINK) != LINK:
            self.trace.append(("rewrite during the upload", name))
            self.write(pod.root, name, self.random.choice(("wb", "wb", "ab")), len(self.truth[name]) % 100)
        elif draw > 0.99:
            raise KilledError
        elif draw > 0.97:
            self.lose_syncer()

    def lose_syncer(self, kinds=("restart", "failover", "restore")):
        kind = self.random.choice(kinds)
        self.trace.append(kind)
        if kind != "restart":
            shutil.rmtree(self.state)
            self.has_lost, self.checkpoint, self.is_merge_due = True, None, (self.bucket / ".index").exists()
        if kind == "restore":
            self.merge()
        self.ask("start", self.state / "artifacts")

    def merge(self):
        if self.is_merge_due:
            shutil.copytree(self.bucket, self.folder / "download")
            self.ask("merge", self.state / "artifacts", self.folder / "download")
            shutil.rmtree(self.folder / "download")
        self.is_merge_due = False

    def settle(self, dead=()):
        """Let the pods catch up, and compare. Only what dead pods wrote since the last time may be lost silently."""
        self.is_disturbed = False
        self.merge()
        for seconds in SETTLING:
            self.wait(seconds)
            for pod in self.pods:
                pod.results.store()
        found, warnings = self.export(self.state)
        stored = tree(self.state / "artifacts/results")
        for name in sorted(found.keys() | self.truth.keys()):
            content, truth = found.get(name), self.truth.get(name)
            is_named = self.is_named(name, warnings)
            check(is_named or content is None or name in stored,
                  f"only an earlier export has {name!r}, and nothing says so")
            # A deletion spares a lost version that it has not seen, and so does a write that found no room.
            if name in self.recent and truth is not None and not (self.is_full and is_named and name not in stored):
                self.accepted.pop(name, None)
            is_right = content == truth or content in self.accepted.get(name, ())
            is_bounded = name in dead and content in self.recent.get(name, ())
            check(is_right or is_named or is_bounded, f"{name!r} is {content} and not {truth}: {warnings}")
            has_cause = self.has_lost or self.was_full or truth in (LINK, None) or name.endswith(tuple(ODD))
            check(is_right or is_bounded or has_cause, f"{name!r} is named for no reason: {warnings}")
            is_held = truth not in (LINK, None) and not name.endswith(tuple(ODD)) and any(
                self.owns(pod, name) for pod in self.pods) and name not in dead
            # An export keeps the only copy of a lost file, even where that is in the way of a stored one.
            is_blocked = is_named and stored.get(name) == truth and any(
                one.startswith(f"{name}/") or name.startswith(f"{one}/") for one in found.keys() - stored.keys())
            check(is_right or is_blocked or self.is_full or not is_held,
                  f"{name!r} is {content}, although a running pod has it")
            self.right, self.named = self.right + (content == truth), self.named + (content != truth and is_named)
            if name in dead and content != truth:  # Its pod will not store it any more.
                self.accepted[name] = self.versions[name] | {None} if is_named else {content}
                World.note(self, name, content)
        self.recent = {}
        return found

    def replace(self, pod, has_notice):
        self.trace.append(("replace", pod.prefix, has_notice))
        was_main, self.is_disturbed = pod is self.pods[0], False
        names = {name for name in self.versions if self.owns(pod, name)}
        if has_notice:
            pod.results.flush(Urgency.ENDED)
            self.accepted = {name: one for name, one in self.accepted.items()
                             if name not in self.recent or name not in self.truth}
            self.recent = {name: one for name, one in self.recent.items() if name not in names}
        self.pods.remove(pod)
        self.settle(names)
        self.pods.append(Pod(self, self.number))
        self.number += 1
        if was_main:
            self.take_over()

    def take_over(self):
        main, found = self.pods[0], tree(self.state / "artifacts/results")
        main.results.fetch()
        held = {name: content for name, content in tree(main.root).items() if not name.startswith("pod")}
        for name in sorted(held.keys() | {name for name in self.truth if not name.startswith("pod")}):
            check(held.get(name) == found.get(name) or name in self.accepted or (self.is_full and self.has_lost),
                  f"the new main learner has {held.get(name)} as {name!r}, and not {found.get(name)}")
            if name not in found and name in self.truth:  # It is lost, until a pod has room to store it again.
                self.accepted[name] = self.accepted.get(name, set()) | {self.truth[name]}
            World.note(self, name, held.get(name))

    def roll_back(self):
        self.is_disturbed = False
        for pod in self.pods:
            pod.results.flush(Urgency.ENDED)
        before = self.settle(set(self.versions))
        stored = tree(self.state / "artifacts/results")
        warnings = self.ask("rollback", self.state / "artifacts", self.checkpoint[0])
        after = tree(self.state / "artifacts/results")
        self.check_rollback(stored, after, warnings)
        self.accepted.update({name: {one, None} for name, one in before.items() if name not in stored})
        self.truth = dict(after)
        self.ask("start", self.state / "artifacts")
        self.mirror()
        self.pods = [Pod(self, self.number + i) for i in range(3)]
        self.number += 3
        self.take_over()

    def update_bucket(self, snapshot):
        """Do what syncer/backup/mirror.c has rclone do, and yield after each request."""
        def shuffled(names):
            return self.random.sample(sorted(names), len(names))

        old, new = ({name: content for name, content in tree(folder).items() if not name.startswith(".")}
                    for folder in (self.bucket, snapshot))
        previous = self.bucket / ".previous" / str(self.now_ns)
        for name in shuffled(new):
            for other in [one for one in old if old[one] != new.get(one)
                          and (f"{one}/".startswith(f"{name}/") or name.startswith(f"{one}/"))]:
                os.renames(self.bucket / other, previous / other)
                del old[other]
                yield
            if name not in old:
                os.renames(snapshot / name, self.bucket / name)
                yield
        self.bucket.mkdir(exist_ok=True)
        if (snapshot / ".index").exists():
            (snapshot / ".index").rename(self.bucket / ".index")
        self.committed = {name[len("results/"):]: one for name, one in new.items() if name.startswith("results/")}
        yield
        for name in shuffled(old.keys() - new.keys()):
            os.renames(self.bucket / name, previous / name)  # Unlike unlink, this removes empty folders.
            (previous / name).unlink()
            yield
        shutil.rmtree(previous.parent, ignore_errors=True)

    def mirror(self, requests=None):
        """Update the bucket, or only begin to. A restore must then give exactly the last commit."""
        self.merge()
        self.wait(0.001)
        snapshot, download, restored = (self.folder / name for name in ("snapshot", "download", "restored"))
        self.ask("snapshot", self.state / "artifacts", snapshot)
        list(itertools.islice(self.update_bucket(snapshot), requests))
        if (self.bucket / ".index").exists():
            shutil.copytree(self.bucket, download)
            self.ask("merge", restored, download)
            found, aside = tree(restored / "results"), tree(restored / "replaced").values()
            copied, lines = tree(self.bucket / "results"), (self.bucket / ".index").read_bytes().splitlines()
            listed = {(entry.kind, entry.name[len("results/"):], entry.hash) for entry in map(Entry.parse, lines)}
            lost, deleted = ({name: one for name, one in copied.items()
                              if (kind, name, hashlib.sha256(one).hexdigest()) in listed} for kind in "Lf")
            # The commit also has the versions that it lists as lost, should a later update have copied them.
            check(self.committed.items() <= found.items() <= (lost | self.committed).items(),
                  f"a restore mixes two updates: {found} for {self.committed}")
            for name, content in copied.items():
                check(found.get(name) == content or content in aside or name in deleted, f"a restore drops {name!r}")
        for folder in (snapshot, download, restored):
            shutil.rmtree(folder, ignore_errors=True)

    def step(self):
        kind = self.random.choice(["operate"] * 12 + ["pass"] * 8 + [
            "notice", "kill", "restart", "lose", "lose", "full", "mirror", "mirror", "settle", "checkpoint",
            "rollback", "cut mirror", "lose in a mirror"])
        pod = self.random.choice([self.pods[0], *self.pods])
        self.trace.append((kind, pod.prefix))
        if kind == "operate":
            self.operate(pod.root, "" if pod is self.pods[0] and self.random.random() < 0.8 else pod.prefix)
        elif kind == "pass":
            self.is_disturbed = True
            try:
                for _ in range(2):
                    self.wait(self.random.choice((0.1, 2, 2, 40)))
                    pod.results.store()
                    self.export(self.state)
            except KilledError:
                self.replace(pod, has_notice=False)
            self.is_disturbed = False
        elif kind in ("notice", "kill"):
            self.replace(pod, kind == "notice")
        elif kind == "restart":
            pod.start()
        elif kind == "lose":
            self.lose_syncer()
        elif kind == "full":
            self.is_full, self.was_full = not self.is_full, True
        elif kind == "mirror":
            self.mirror()
        elif kind in ("cut mirror", "lose in a mirror"):
            self.mirror(self.random.randrange(8))
            if kind == "lose in a mirror":
                self.lose_syncer(("failover", "restore"))
        elif kind == "checkpoint":
            self.take_checkpoint(self.settle())
        elif kind == "rollback" and self.checkpoint:
            self.roll_back()
        else:
            self.settle()

    def end(self):
        self.is_full = False
        self.settle()


def simulate(kind, tool, folder, seed, steps=40):
    """Return how many files were right, and how many were only named."""
    folder.mkdir()
    world = kind(tool, folder, seed)
    try:
        with contextlib.redirect_stderr(io.StringIO()):
            for _ in range(steps):
                world.step()
            world.end()
    except Exception as error:
        error.args = (f"seed {seed}: {error!r} after " + "\n".join(map(ascii, world.trace)),)
        raise
    finally:
        shutil.rmtree(folder)
    return world.right, world.named
