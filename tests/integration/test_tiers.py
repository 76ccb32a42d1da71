#!/usr/bin/env python3
"""The test runners lose no case between the tiers, count skips, and try each test once."""
import contextlib
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE))
from lib import tiers
from lib.ensemble import check, main

FAILS_ONCE = "assert os.path.exists('tried') or open('tried', 'w').close(), {!r}"


@contextlib.contextmanager
def suite(listed="", **files):
    """A folder of test files, each given as {case: statement}. The case `forgotten` is not passed to main."""
    with tempfile.TemporaryDirectory(prefix="diloco-test-") as name:
        folder = pathlib.Path(name)
        (folder / "tiers.txt").write_text(listed)
        for file, cases in files.items():
            lines = [f"import os, sys; sys.path.insert(0, {str(HERE)!r})", "from lib.ensemble import main, skip"]
            lines += [f"def test_{case}(build): {statement}" for case, statement in cases.items()]
            lines.append(f"main([{', '.join(f'test_{case}' for case in cases if case != 'forgotten')}])")
            (folder / f"test_{file}.py").write_text("\n".join(lines))
        yield folder


def run(folder, runner="integration", **settings):
    """Returns whether the runner passed, and its output."""
    environment = {**os.environ, **dict.fromkeys(("CASE", "TIER"), ""), **settings}
    done = subprocess.run([HERE.parent / f"run_{runner}.sh", folder, *sorted(folder.glob("test_*"))], cwd=folder,
                          env=environment, capture_output=True, text=True, check=False)
    return done.returncode == 0, done.stdout + done.stderr


def test_the_list_names_existing_cases(build):
    check(not list(tiers.problems(HERE)), "; ".join(tiers.problems(HERE)))
    for listed in ("gone: all", "a: gone", "a:", "a: one\na: none"):
        with suite(listed, a={"one": "pass"}) as folder:
            check(len(list(tiers.problems(folder))) == 1, f"{listed!r} is accepted")


def test_each_case_runs_in_exactly_one_tier(build):
    files = {file: {case: f"open('ran', 'a').write('{file}.{case} ')" for case in ("x", "xy")} for file in "abcde"}
    with suite("a: xy\nb: all\nc: none\ne: release", **files) as folder:
        for tier, expected in (("basic", "a.xy b.x b.xy d.x"), ("full", "a.x c.x c.xy d.xy"), ("release", "e.x e.xy")):
            passed, output = run(folder, TIER=tier)
            check(passed and output.endswith(f": {len(expected.split())} passed, 0 failed, 0 skipped\n"), output)
            check(sorted((folder / "ran").read_text().split()) == expected.split(), (folder / "ran").read_text())
            (folder / "ran").unlink()


def test_a_case_that_would_never_run_fails(build):
    with suite(a={"one": "pass", "forgotten": "pass"}) as folder:
        passed, output = run(folder, TIER="basic")
        check(not passed and "FAIL test_forgotten" in output, output)
        (folder / "test_a.py").write_text("def test_one(build): pass\n")
        check(not run(folder)[0], "a file that never calls main passes")


def test_skips_are_counted_apart(build):
    with suite(a={"one": "pass", "two": "skip('no disk')"}, b={"one": "skip('no GPU')"}) as folder:
        passed, output = run(folder)
        check(passed and "no disk" in output and output.endswith("1 passed, 0 failed, 2 skipped\n"), output)


def test_a_failure_or_a_sanitizer_report_is_final(build):
    with suite(a={"one": FAILS_ONCE.format("a bad moment"), "two": "open('once', 'x')"}) as folder:
        passed, output = run(folder)
        check(not passed and "a bad moment" in output and output.endswith("1 passed, 1 failed, 0 skipped\n"), output)
    with suite(a={"one": "print('WARNING: Thread' + 'Sanitizer: data race')"}) as folder:
        check(not run(folder)[0], "a sanitizer report passes")
    with suite() as folder:
        (folder / "test_unit").write_text("#!/bin/sh\n[ -e tried ] || { touch tried; exit 1; }\n")
        (folder / "test_unit").chmod(0o755)
        check(not run(folder, "unit")[0] and (folder / "tried").exists(), "a unit test is retried")


def test_a_case_that_hangs_fails_alone(build):
    with suite(a={"one": "__import__('time').sleep(3600)", "two": "pass"}) as folder:
        done = subprocess.run([sys.executable, folder / "test_a.py"], env={"TEST_SECONDS": "0.2"},
                              capture_output=True, text=True, check=False)
        check("FAIL test_one, line 3: TimedOut" in done.stdout and "1 passed, 1 failed" in done.stdout, done.stdout)
    with suite() as folder:
        cases = 'static void hang(void) { pause(); }\nUNIT_MAIN("a", {"waits for good", hang})'
        subprocess.run(["gcc", "-I", HERE.parent / "unit", "-o", folder / "test_a", "-x", "c", "-", "-lcunit"],
                       input=f'#include "unit.h"\n{cases}', text=True, check=True)
        passed, output = run(folder, "unit", TEST_SECONDS="1", UNIT_TIMEOUT_SECONDS="600")
        check(not passed and "(status 137) in case waits for good" in output, output)


def test_the_soak_runs_the_named_parts_and_names_its_failures(build):
    scripts = {"tests/deps.sh": "", "tests/bench/gates.py": "echo start traffic",
               "bin/make": 'echo "$*" >> made; case "$*" in *ONLY=3/12 | *ONLY=start) exit 1 ;; esac'}
    with suite() as folder:
        for name, text in scripts.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(f"#!/bin/sh\n{text}\n")
            (folder / name).chmod(0o755)
        shutil.copy(HERE.parent / "soak.sh", folder / "tests")

        def soak(*parts):
            """Returns the exit code, the output, and the calls of make after the build."""
            (folder / "made").write_text("")
            done = subprocess.run([folder / "tests/soak.sh", *parts], capture_output=True, text=True, check=False,
                                  env={**os.environ, "PATH": f"{folder}/bin:{os.environ['PATH']}"})
            calls = [line.split()[2:] for line in (folder / "made").read_text().splitlines()[1:]]
            return done.returncode, done.stdout + done.stderr, calls

        code, output, calls = soak()
        ending = 'again: make soak ONLY="idioms/3 goals/start"\nsoak: 26 passed, 2 failed\n'
        check(code == 1 and len(calls) == 28 and output.endswith(ending), output)
        code, output, calls = soak("goals/traffic", "outcomes/1")
        check(code == 0 and calls == [["test-outcomes", "ONLY=1/10"], ["bench-goals", "ONLY=traffic"]], (output, calls))
        code, output, calls = soak("simulations")
        check(code == 0 and [call[0] for call in calls] == ["sim", "sim-selftest"], (output, calls))
        code, output, calls = soak("fuzzing", "idiom")
        check(code == 2 and not calls and "no part is called 'idiom'" in output, output)


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
