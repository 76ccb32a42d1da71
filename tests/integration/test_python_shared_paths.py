#!/usr/bin/env python3
"""Learners of a local run that save the result through their trainer take turns, and get no warning for that."""
import atexit
import functools
import itertools
import os
import pathlib
import pickle
import shutil
import time
import types
from unittest import mock

from lib import framework_idioms as scripts
from lib.ensemble import check, main
from lib.idioms import BATCH
from lib.torch_jobs import LOSSLESS, Job, torch

# isort: split
import safetensors.torch
from diloco._libraries import transformers as internals
from diloco._trainers import shared_paths

MAIN, OTHER = 1.0, 2.0  # Each learner marks its model with one of these values.


def await_file(name):
    while not os.path.exists(name):
        time.sleep(0.02)


def trained(kind):
    """Returns the learner, its weight, and functions that save the model and load that weight."""
    if kind == "trainer":
        trainer = scripts.trainer(lambda _: None)
        trainer.train()
        trainer.processing_class = types.SimpleNamespace(
            save_pretrained=lambda path: pathlib.Path(path, "tokenizer.json").write_text("from the trainer"))
        learner = next(one.learner for one in trainer.callback_handler.callbacks if hasattr(one, "learner"))
        return (learner, trainer.model.weight, trainer.save_model,
                lambda path: safetensors.torch.load_file(f"{path}/model.safetensors")["weight"])
    trainer, train = scripts.fit(lambda _: None)
    train()
    pickle.loads(pickle.dumps(trainer.strategy.checkpoint_io)).save_checkpoint({}, f"pickled-{os.getpid()}")
    learner = next(one.learner for one in trainer.callbacks if hasattr(one, "learner"))
    return (learner, trainer.lightning_module.net.weight, trainer.save_checkpoint,
            lambda path: torch.load(path, weights_only=False)["state_dict"]["net.weight"])


def publish(kind, first):
    """Returns the learner's mark, and the marks that it loads after each save. `first` saves before the other."""
    def saved(path, value):
        weight.data.fill_(value)
        save(path)
        return load(path)[0, 0].item()

    atexit._clear()  # Those of the test process.
    os.environ["DILOCO_JOB_FILE"] = "job.json"
    if kind == "trainer" and "RANK" in os.environ:
        torch.distributed.init_process_group("gloo")
    learner, weight, save, load = trained(kind)
    mark, found = MAIN if learner.is_main_learner else OTHER, None
    if mark != first:
        await_file("first-done")
    if os.environ.get("RANK", "0") == "0":
        found = [saved("results/shared", mark), saved(f"results/own-{mark}", mark), saved("results/again", mark)]
        if mark == OTHER:
            found.append(saved("results/again", -mark))
        pathlib.Path("first-done").touch()
    atexit._run_exitfuncs()  # Before Python 3.13, a fork would skip them.
    return mark, found


def run_two(build, script, ranks=1):
    """Returns the results of two learners, and their warnings."""
    with Job(build, 20 * BATCH * ranks, quorum=2, **LOSSLESS) as job:
        (job.folder / "logs").mkdir()
        (said := job.folder / "logs/warnings.txt").touch()
        for number, uid in enumerate("ab"):
            job.fork_learner(uid, number, script, ranks)
        return [job.result(f"{uid}.0") for uid in "ab"], said.read_text()


def test_the_main_learners_copy_stays(build):
    """With two ranks, only the first one saves, which would hang if the ranks had to agree."""
    for (kind, ranks), first in itertools.product((("trainer", 1), ("lightning", 1), ("trainer", 2)), (MAIN, OTHER)):
        results, said = run_two(build, functools.partial(publish, kind, first), ranks)
        expected = {MAIN: [MAIN, MAIN, MAIN], OTHER: [first, OTHER, first, -OTHER]}
        check(dict(results) == expected and not said, f"{kind}, {ranks} ranks, {first} first: {results}, {said}")


def test_the_scripts_own_writes_are_still_reported(build):
    def script():
        atexit._clear()
        _, weight, save, _ = trained("trainer")
        save("results/model")
        torch.save(weight, "results/model/extra.pt")
        atexit._run_exitfuncs()

    said = run_two(build, script)[1]
    check("wrote the same file, model/extra.pt" in said, said)


def test_the_main_learners_copy_stays_or_the_job_warns(build):
    def script(kind, edit):
        atexit._clear()
        learner, weight, save, load = trained(kind)
        if not learner.is_main_learner:
            await_file("main-done")
        weight.data.fill_(MAIN if learner.is_main_learner else OTHER)
        save("results/model")
        found = load("results/model")[0, 0].item()
        if learner.is_main_learner:
            edit(pathlib.Path("results/model"))
            pathlib.Path("main-done").touch()
        atexit._run_exitfuncs()
        return found

    for kind, edit, stays in (("trainer", lambda path: (path / "tokenizer.json").write_text("from the script"), True),
                              ("trainer", shutil.rmtree, False), ("lightning", pathlib.Path.unlink, False)):
        results, said = run_two(build, functools.partial(script, kind, edit))
        check(sorted(results) == [MAIN, MAIN if stays else OTHER], f"{kind}, stays: {stays}: {results}")
        check(not said if stays else said.count("removed the main learner's copy") == 1, f"{kind}: {said}")


def test_a_save_replaces_a_file_that_the_learner_has_written_before(build):
    def script():
        learner, _, save, _ = trained("trainer")
        if not learner.is_main_learner:
            await_file("main-done")
        os.makedirs("results/model", exist_ok=True)
        (file := pathlib.Path("results/model/tokenizer.json")).write_text("the script's draft")
        save("results/model")
        found = file.read_text()
        pathlib.Path("main-done").touch()
        return found

    results = run_two(build, script)[0]
    check(results == ["from the trainer"] * 2, f"{results}")


def save_with(number, write, path="model", is_main=False):
    """Saves as the learner with that number. Returns whether `write` was called."""
    os.environ.update(DILOCO_RUN=".", DILOCO_LEARNER=str(number))
    os.makedirs("logs", exist_ok=True)
    owner, calls = types.SimpleNamespace(save=lambda path: (calls.append(path), write())), []
    shared_paths.take_turns(owner, "save", lambda: types.SimpleNamespace(is_main_learner=is_main), lambda path: path)
    owner.save(path)
    return bool(calls)


def touch():
    """Each call changes the size, because a file system's times may be coarse."""
    with open("model", "a") as file:
        file.write("weights")


def begin_and_hold():
    touch()
    await_file("go-on")


def test_a_learner_waits_for_a_save_to_the_same_path(build):
    def wait_and_tell():
        with mock.patch.object(shared_paths, "time", mock.Mock(wraps=time)) as clock:
            clock.sleep.side_effect = lambda _: pathlib.Path("waits").touch()
            return save_with(1, touch)

    def impatient():
        shared_paths.WAIT_SECONDS = 0.2
        return save_with(3, lambda: None)

    for is_killed in (False, True):
        with Job(build) as job:
            job.fork("slow", lambda: save_with(0, begin_and_hold))
            job.until((job.folder / "model").exists, "the first save")
            job.fork("next", wait_and_tell)
            job.until((job.folder / "waits").exists, "the wait")
            check(job.call(lambda: save_with(2, lambda: None, "elsewhere")), "another path was left out")
            check(job.call(impatient) and "has not finished saving to" in job.log("call"), job.log("call"))
            if is_killed:
                job.processes["slow"].kill()
            else:
                (job.folder / "go-on").touch()
            check(job.result("next") == is_killed, f"the first learner was killed: {is_killed}")


def test_a_path_is_written_unless_another_learners_copy_is_there(build):
    def fail():
        touch()
        raise OSError("disk full")

    def failed_save():
        try:
            return save_with(0, fail)
        except OSError as error:
            return str(error)

    def without_locks():
        with mock.patch("fcntl.lockf", side_effect=OSError("no locks")):
            return save_with(2, touch)

    with Job(build) as job:
        check(job.call(failed_save) == "disk full", job.log("call"))
        check(job.call(lambda: save_with(1, touch)), "a failed save has counted")
        check(job.call(lambda: save_with(1, touch)), "a learner has left out its own path")
        check(not job.call(lambda: save_with(2, touch, "logs/../model")), "another name of the path was written")
        check(not job.call(lambda: save_with(2, touch, f"file://{job.folder}/model")), "the path's URL was written")
        check(job.call(without_locks), "a save needs locks")
        check(job.call(lambda: save_with(3, touch)), "a changed copy has counted")
        (job.folder / "model").unlink()
        check(job.call(lambda: save_with(2, touch)), "a removed copy has counted")
        check(all(job.call(lambda number=number: save_with(number, lambda: None, "s3://bucket/model"))
                  for number in (0, 1)) and not (job.folder / "s3:").exists(), "a URL was taken for a file")


def test_a_folder_is_written_again_if_the_script_has_changed_the_saved_files(build):
    beside = ("config.json", "chat_template.jinja", "README.md", "tokenizer.model", "merges.txt", "training_args.bin")

    def write():
        os.makedirs("out", exist_ok=True)
        for name in ("config", "weights", *beside):
            pathlib.Path("out", name).write_text(name)

    def clear():
        shutil.rmtree("out")
        os.mkdir("out")

    def put(name):
        return lambda: pathlib.Path("out", name).write_text("from the script")

    cases = (("cleared", [clear], True), ("refilled", [clear, put("config")], True),
             ("overwritten", [put("weights")], True), ("extended", [put("metrics")], False),
             ("damaged list", [put("../logs/saves.txt")], True), ("described", list(map(put, beside)), False),
             ("thinned", [pathlib.Path("out/config.json").unlink], True),
             ("published", [lambda: os.chmod("out/weights", 0o444), lambda: os.link("out/weights", "release")], False),
             ("older copy of the same size", [lambda: os.utime("out/weights", (0, 0))], True))
    for (what, edits, is_written), by_main in itertools.product(cases, (False, True)):
        with Job(build) as job:
            check(job.call(lambda by_main=by_main: save_with(0, write, "out", by_main)), "the first save")
            job.call(lambda edits=edits: len([edit() for edit in edits]))
            check(job.call(lambda: save_with(1, write, "out")) == is_written, what)
            check((job.folder / "out/weights").read_text() == "weights", what)
            has_warned = "removed the main learner's copy" in job.log("call")
            check(has_warned == (is_written and by_main and what != "damaged list"), f"{what}: {job.log('call')}")


def test_a_path_is_known_after_its_parent_was_replaced(build):
    def write():
        os.makedirs("results/final")
        pathlib.Path("results/final/weights").write_text("weights")

    with Job(build) as job:
        check(job.call(lambda: save_with(0, write, "results/final", is_main=True)), "the first save")
        (job.folder / "results").rename(job.folder / "backup")
        check(job.call(lambda: save_with(1, write, "results/final")), "a moved copy has counted")
        check("removed the main learner's copy" in job.log("call"), job.log("call"))


def test_a_checkpoint_counts_as_weights_whatever_its_name(build):
    def write():
        with open("net.model", "a") as file:
            file.write("weights")

    with Job(build) as job:
        check(job.call(lambda: save_with(0, write, "net.model")), "the first save")
        job.call(lambda: write() or True)
        check(job.call(lambda: save_with(1, write, "net.model")), "a changed checkpoint has counted")


def test_the_scripts_last_save_stays(build):
    """Two learners run the same steps one after the other, with every order of saves and removals."""
    def last_saves(number, main_number):
        for steps in orders:
            path = pathlib.Path(f"{main_number}-{'-'.join(steps)}")
            for size, step in enumerate(steps, 1):
                if step == "save":
                    save_with(number, functools.partial(path.write_text, "x" * size), str(path), number == main_number)
                else:
                    path.unlink(missing_ok=True)
            check(path.stat().st_size == len(steps), f"learner {number} has left an earlier save in {path}")
        return True

    orders = [(*steps, "save") for length in range(4) for steps in itertools.product(("save", "remove"), repeat=length)]
    with Job(build) as job:
        for main_number, number in itertools.product((0, 1), repeat=2):
            check(job.call(functools.partial(last_saves, number, main_number)), job.log("call"))


def test_a_save_that_needs_all_ranks_is_never_left_out(_build):
    def writes_alone(should_save=True, tp_size=None, **others):
        return internals.writes_alone(types.SimpleNamespace(args=types.SimpleNamespace(should_save=should_save),
                                                            model=types.SimpleNamespace(_tp_size=tp_size), **others))

    check(writes_alone() and writes_alone(tp_size=1), "an ordinary model")
    check(not any((writes_alone(False), writes_alone(tp_size=2),
                   writes_alone(is_distributed_loading_by_transformers=True))), "a rank would wait for ever")


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
