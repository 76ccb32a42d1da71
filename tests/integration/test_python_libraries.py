#!/usr/bin/env python3
"""Versions of outside libraries that are untested, or that lack a private name."""
import functools
import pathlib
import re
import subprocess
from unittest import mock

from lib.ensemble import check, main, stretched
from lib.torch_jobs import Job, diloco, refusal, torch

# isort: split
from diloco._core.library import FUNCTIONS
from diloco._libraries import versions

TESTS = pathlib.Path(__file__).resolve().parents[1]


def join():
    with diloco.Learner(torch.nn.Linear(2, 2), data=False) as learner:
        return learner.step(tokens=1)


def test_an_untested_version_warns_and_a_missing_name_is_refused(build):
    def without(owner, *names):
        for name in names:
            delattr(owner, name)
        return refusal(join)

    sequential = torch.optim.lr_scheduler.SequentialLR
    with Job(build, learners=1) as job:
        for name, removed in {"_foreach_add_": (torch, "_foreach_add_"),
                              "_worker_info": (torch.utils.data._utils.worker, "_worker_info"),
                              "SequentialLR._schedulers": (sequential, *(
                                  key for key, value in vars(sequential).items() if callable(value)))}.items():
            text = job.train(functools.partial(without, *removed))
            check(f"{name}): install torch>=2.7,<2." in text, text)
        check(job.status()["learners"] == [], "nobody has joined")
        for version, warnings in (("2.7.0+cu126", 0), ("9.0.0a0", 1), ("2.6.0", 1)):
            check(job.train(mock.patch.object(torch, "__version__", version)(join), version[:3]), version)
            check(job.log(f"{version[:3]}.0").count(f"PyTorch {version} is untested") == warnings, version)


def test_a_pytorch_that_cannot_import_the_package_is_named(_build):
    """Debian 12 has PyTorch 1.13."""
    for name in ("Learner", "Evaluator"):
        done = subprocess.run(
            ["/usr/bin/python3", "-c", f"import diloco; diloco.{name}"],
            capture_output=True,
            text=True,
            env={"PYTHONPATH": str(TESTS.parent / "worker/python")},
            timeout=stretched(120),
            check=False,
        )
        check("install torch>=2.7" in done.stderr.splitlines()[-1], done.stderr)


def test_an_older_libdiloco_is_refused_with_both_versions(build):
    def run():
        diloco.__version__ = "99.0.0"
        FUNCTIONS["diloco_of_the_future"] = []
        return refusal(join)

    with Job(build, learners=1) as job:
        text = job.train(run)
    check(f"libdiloco {diloco.__version__} is older than the Python package diloco 99.0.0" in text, text)
    check("libdiloco.so lacks diloco_of_the_future" in text and "DILOCO_LIBRARY" in text, text)


def test_both_ends_of_each_range_are_pinned_and_documented(_build):
    scripts = "".join((TESTS / name).read_text() for name in ("pytorch.sh", "jax.sh", "compat/test_libraries.sh"))
    manual = (TESTS.parent / "docs" / "pytorch-reference.md").read_text()
    libraries = [one for one in vars(versions).values() if isinstance(one, versions.Library)]
    for library in libraries:
        ends = dict.fromkeys("{}.{}".format(*end) for end in (library.oldest, library.newest))
        for end in ends:
            check(re.search(rf"\b{library.module}(-skinny)?=={end}\.", scripts), f"pin {library.module} {end}")
        check(f"| {library.title} | {' to '.join(ends)} |" in manual, f"the manual lacks the range of {library.title}")
    check(len(libraries) >= 13, f"{libraries}")


if __name__ == "__main__":
    main([test_an_untested_version_warns_and_a_missing_name_is_refused,
          test_a_pytorch_that_cannot_import_the_package_is_named,
          test_an_older_libdiloco_is_refused_with_both_versions,
          test_both_ends_of_each_range_are_pinned_and_documented])
