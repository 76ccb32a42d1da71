#!/usr/bin/env python3
"""`make verdict` repeats the tests that can see an edit and no others, keeps failures, and survives interruptions."""
import contextlib
import fnmatch
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(HERE))
from lib.ensemble import check, main, stretched, wait

# Prints the tests whose key each of the named edits changes.
REACH = """
import json, sys
sys.path.insert(0, "tests/verdict")
import catalog, inputs
def keys():
    tree = inputs.Tree()
    tree.save()
    return {test.name: tree.key(test) for test in catalog.everything()}
before = keys()
reach = {"": list(before)}
for path in sys.argv[1:]:
    with open(path, "a") as file:
        file.write("\\n")
    after = keys()
    before, reach[path] = after, [name for name in after if after[name] != before[name]]
print(json.dumps(reach))
"""
# Stands for the project's Makefile, with the real runners. Every other target notes that it has run.
MAKEFILE = """
THREADED := none
export TESTS_BEGAN := $(shell date +%s%N)
Makefile: ;
verdict: ; @tests/verdict/verdict.py run $(ONLY)
integration: ; @tests/run_integration.sh build/release tests/integration/test_$(or $(ONLY),*).py
unit:
\t@mkdir -p build/$(VARIANT)/unit && grep -v comment tests/unit/test_u.c > build/$(VARIANT)/unit/u
\t@chmod +x build/$(VARIANT)/unit/u && tests/run_unit.sh build/$(VARIANT) build/$(VARIANT)/unit/u
VARIANT := $(if $(SAN),san-$(SAN),release)
all: ;
%: ; @echo $@ >> build/ran && ! [ -e build/fail-$@ ]
"""
CASE = """import os, sys, time
sys.path.insert(0, "tests/integration/lib")
import cases
def test_one(build):
    print("{name}", file=open("build/ran", "a"), flush=True)
    while os.path.exists("build/hold-{name}"):
        time.sleep(0.05)
    if os.path.exists("build/skip-{name}"):
        raise cases.Skipped("no disk")
    assert not os.path.exists("build/fail-{name}")
cases.main([test_one])
"""
SMALL = {"Makefile": MAKEFILE, "product.c": "", "docs/page.md": "", ".gitignore": "build\n__pycache__\n",
         "tests/durations.txt": "", "tests/integration/tiers.txt": "",
         "tests/integration/test_a.py": CASE.format(name="a"), "tests/integration/test_b.py": CASE.format(name="b"),
         "tests/unit/test_u.c": "#!/bin/sh\necho u >> build/ran\n! [ -e build/fail-unit-$SAN ]\n",
         "tests/lint/lint.sh": "",
         "tests/lint/selftest.sh": "", "tests/bench/gates.py": "#!/bin/sh\necho size\n",
         "tests/compat/upgrade.sh": "#!/bin/sh\necho runs\n", "tests/verdict/bases.txt": "",
         "tests/run_all.sh": "#!/bin/sh\nmake unit; make unit SAN=address; INTEGRATION_JOBS=1 make integration\n"}
# Adds the real run_all.sh, tests that are not in `make test`, and CI's table.
WITH_TIERS = {"Makefile": MAKEFILE.replace("tests/integration/test_$(or $(ONLY),*).py",
                                           "$(patsubst %,tests/integration/test_%.py,$(or $(ONLY),*))"),
              **{f"tests/integration/test_{name}.py": CASE.format(name=name) for name in ("c", "d", "lineage")},
              "tests/integration/tiers.txt": "c: none\nd: none\nlineage: none\n",
              "tests/ci/affects.txt": "product.*: c\nproduct.* other.py common/*: d\n", "other.py": "",
              "common/wire/wire.h": "", "tests/compat/same_interface.sh": "#!/bin/sh\nmake -s interface\n",
              **dict.fromkeys(("tests/deps.sh", "tests/pytorch.sh", "release/images/rclone.sh",
                               "tests/cluster/build_tools.sh"), "#!/bin/sh\n")}
RUNNERS = ("tests/run_unit.sh", "tests/run_integration.sh", "tests/integration/lib/cases.py",
           "tests/integration/lib/tiers.py", "tests/integration/lib/durations.py", "tests/integration/lib/patience.py",
           "tests/ci/plan.py")
OTHERS = {"lint-selftest", "test-idioms", "test-outcomes", "test-upgrade", "test-walkthroughs", "sim", "sim-selftest",
          "fuzz", "bench-goals"}


class Checkout:
    def __init__(self, folder, copied, written):
        self.root, self.record = pathlib.Path(folder, "tree"), pathlib.Path(folder, "cache/diloco-verdict")
        self.environment = {"PATH": os.environ["PATH"], "XDG_CACHE_HOME": f"{folder}/cache"}
        for path in (*copied, *written, "build/ran"):
            (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        for path in copied:
            shutil.copy(ROOT / path, self.root / path)
        for path, text in written.items():
            (self.root / path).write_text(text)
            (self.root / path).chmod(0o755)
        self.git("init")

    def git(self, *arguments):
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *arguments]
        return subprocess.run(command, cwd=self.root, env=self.environment, check=True, capture_output=True,
                              text=True).stdout.strip()

    def commit(self):
        self.git("add", "-A")
        self.git("commit", "-m", "A change")
        return self.git("rev-parse", "HEAD")

    def start(self, *command):
        (self.root / "build/ran").write_text("")
        return subprocess.Popen(command, cwd=self.root, env=self.environment, text=True, stdout=subprocess.PIPE,
                                stderr=subprocess.STDOUT)

    def ran(self):
        return set((self.root / "build/ran").read_text().split())

    def expect(self, passes, ran, *arguments, says=""):
        process = self.start("make", *(arguments or ["verdict"]))
        output = process.communicate(timeout=stretched(120))[0]
        check((process.returncode == 0) == passes and self.ran() == ran and says in output, f"{self.ran()}: {output}")
        return output

    def edit(self, path, text="\n"):
        with open(self.root / path, "a") as file:
            file.write(text)


def files(*folders):
    found = (path for folder in folders for path in (ROOT / folder).rglob("*"))
    return [path.relative_to(ROOT) for path in found
            if path.is_file() and "__pycache__" not in path.parts and path.name != "saved.jsonl"]


@contextlib.contextmanager
def small_checkout():
    with tempfile.TemporaryDirectory(prefix="diloco-test-") as folder:
        yield Checkout(folder, [*RUNNERS, *files("tests/verdict")], SMALL)


@contextlib.contextmanager
def checkout_with_base():
    """Yields a checkout that has passed the whole verdict, and the argument that names that commit."""
    with tempfile.TemporaryDirectory(prefix="diloco-test-") as folder:
        tree = Checkout(folder, [*RUNNERS, *files("tests/verdict")], SMALL | WITH_TIERS)
        shutil.copy(ROOT / "tests/run_all.sh", tree.root / "tests")
        base = tree.commit()
        tree.expect(False, set(), "verdict", f"BASE={base}", says="has not passed a whole verdict; there is no base")
        output = tree.start("make", "verdict").communicate(timeout=stretched(300))[0]
        check("verdict: ready, all" in output and f"can stand on {base[:8]}; commit" in output, output)
        tree.commit()
        yield tree, f"BASE={base}"


def test_an_edit_reaches_the_tests_that_can_see_it(build):
    product = ("syncer/core/guard.c", "worker/python/diloco/learner.py", "helm/diloco/values.yaml", "tests/pytorch.sh",
               "syncer/new.c")
    seen_by = {"tests/integration/lib/ensemble.py": ("integration-full/run", "cluster/views", "idioms/1"),
               "tests/integration/test_run.py": ("integration-basic/run", "integration-full/resume"),
               "tests/integration/tool_line.c": ("integration-full/sites",),
               "tests/cluster/lib/kube.py": ("cluster/chart", "upgrade/cluster-f3a6ea16"),
               "tests/compat/interface.py": ("integration-full/interface",),
               "tests/unit/virtual_cluster.h": ("unit/controller", "sim", "goals/autoscale"),
               "docs/examples/train.py": ("integration-full/python_examples", "cluster/torchrun"),
               "docs/quickstart.md": ("integration-full/python_manual",),
               "docs/kubernetes-reference.md": ("cluster/chart", "integration-full/views"),
               "docs/job-reference.md": ("unit/spec_fields",),
               "docs/walkthroughs/upgrade.md": ("upgrade/cluster-f3a6ea16",),
               **{f"docs/walkthroughs/{page}.md": ("walkthroughs",) for page in ("lora", "recover", "region", "spot")},
               "tests/compat/test_helm_upgrade.py": ("upgrade/cluster-f3a6ea16",),
               "tests/compat/test_mixed_pytorch.py": ("upgrade/pytorch",),
               "tests/compat/upgrade.sh": ("upgrade/runs", "goals/syncer"),
               "tests/bench/scale_costs.c": ("goals/scale_8b",),
               "worker/python/README.md": ("integration-release/python_wheel",)}
    # A release writes these after its long tests have run.
    late = {"tests/compat/interfaces/new.txt": ("integration-basic/interface",), "CHANGELOG.md": ("lint/version",),
            **dict.fromkeys(("tests/bench/baseline.json", "README.md", "docs/results.md"), ("lint/results",))}
    seen_by |= late
    pages = ("docs/architecture.md", "docs/troubleshooting.md", "CONTRIBUTING.md", "tests/durations.txt")
    with tempfile.TemporaryDirectory(prefix="diloco-test-") as folder:
        tops = "cli common crds docs helm operator release sim syncer tests worker".split()
        copied = [*files(*tops), *(path.name for path in ROOT.glob("*.md")), "Makefile", ".gitignore"]
        output = Checkout(folder, copied, {}).start(sys.executable, "-c", REACH, *product, *seen_by, *pages)
        output = output.communicate(timeout=stretched(300))[0]
    check(output.startswith("{"), output)
    reach = {path: set(names) for path, names in json.loads(output).items()}
    for path in product:
        check(reach[path] == reach[""], f"{path} does not reach {reach[''] - reach[path]}")
    for path, tests in seen_by.items():
        check(set(tests) <= reach[path], f"{path} does not reach {set(tests) - reach[path]}")
        check(len(reach[path]) < len(reach[""]), f"{path} reaches every test")
    check("integration-full/run" not in reach["tests/cluster/lib/kube.py"], "the cluster's code reaches other suites")
    for path in late:
        slow = [name for name in reach[path] if name.startswith(("goals/", "upgrade/", "idioms/", "sim", "fuzz"))]
        check(not slow, f"{path} reaches {slow}")
    quick = {f"integration-basic/{name}" for name in ("bench_report", "ci_plan", "tiers", "verdict")}
    quick |= {"integration-full/verdict", "integration-full/bench_report", "integration-full/tiers"}
    quick |= {f"lint/{gate}" for gate in "format layers banned documents results version words shell ruff".split()}
    for path in pages:
        check("lint/documents" in reach[path] and reach[path] <= quick | {"lint/shellcheck"},
              f"{path} reaches {reach[path] - quick}")


def test_a_result_stands_until_its_inputs_change(build):
    with small_checkout() as tree:
        tree.expect(True, {"a", "b", "u"} | OTHERS, says="verdict: ready")
        tree.expect(True, set())
        tree.edit("docs/page.md")
        tree.expect(True, set())
        tree.edit("tests/integration/test_b.py")
        tree.expect(True, {"b"})
        tree.edit("tests/unit/test_u.c", "# comment\n")  # The program stays the same.
        tree.expect(True, set())
        catalog = tree.root / "tests/verdict/catalog.py"
        catalog.write_text(catalog.read_text().replace("MINUTES=10", "MINUTES=60"))
        tree.expect(True, {"fuzz"})
        tree.expect(True, {"a", "b"}, "integration")
        tree.edit("product.c")
        report = tree.start("tests/verdict/verdict.py", "report")
        check("NOT RUN integration-basic: a b" in report.communicate()[0] and report.returncode == 1, "the report")
        tree.expect(True, {"a"}, "integration", "ONLY=a")
        tree.expect(True, {"b"}, "integration", "ONLY=b", "CASE=one")  # A part of a file proves nothing.
        tree.expect(True, {"b"} | OTHERS, "verdict", "CASE=none")


def test_a_failure_stands_until_it_is_run_by_name(build):
    with small_checkout() as tree:
        for name in ("fail-a", "fail-sim", "skip-b"):
            tree.edit(f"build/{name}")
        tree.expect(False, {"a", "b", "u"} | OTHERS, says="SKIP integration-basic/b, test_one: no disk")
        for name in ("fail-a", "fail-sim", "skip-b"):
            (tree.root / "build" / name).unlink()
        log = tree.record / "integration-basic/a.failed.log"
        tree.expect(False, {"b"},
                    says=f"FAIL integration-basic/a (again: make verdict ONLY=integration-basic/a; log: {log})")
        tree.expect(False, set(), "verdict", "ONLY=a", says="there are integration-basic/a")
        tree.expect(False, {"sim"}, "verdict", "ONLY=sim", says="FLAKY sim")
        tree.expect(True, {"a"}, "integration", "ONLY=a")
        tree.expect(True, set(), says=f"FLAKY integration-basic/a (its failure: {log})")
        tree.expect(True, set(), says="tests have passed (2 flaky)")
        check("AssertionError" in log.read_text(), log.read_text())


def test_results_move_to_another_machine_with_their_failures(build):
    def verdict(command, says, code=0):
        process = tree.start("tests/verdict/verdict.py", command)
        output = process.communicate(timeout=stretched(60))[0]
        check(process.returncode == code and says in output, output)

    with small_checkout() as tree:
        verdict("load", "there is no tests/verdict/saved.jsonl", 1)
        tree.edit("build/fail-sim")
        tree.edit("build/fail-a")
        tree.expect(False, {"a", "b", "u"} | OTHERS)
        (tree.root / "build/fail-a").unlink()
        tree.expect(False, {"a"}, "verdict", "ONLY=integration-basic/a")
        verdict("save", "saved 33 results")
        shutil.rmtree(tree.record)
        (tree.root / "build/fail-sim").unlink()
        verdict("report", "33 of 33 tests have not passed", 1)
        verdict("save", "load them first", 1)
        tree.edit("tests/integration/test_b.py")
        tree.edit("build/fail-fuzz")
        tree.expect(False, {"fuzz"}, "verdict", "ONLY=fuzz")
        verdict("load", "32 of the 33 results")
        output = tree.expect(False, {"b"}, says="RAN ON ANOTHER MACHINE integration-basic: a\n")
        check(all(text in output for text in ("FAIL sim", "FAIL fuzz", "FLAKY integration-basic/a")), output)
        (tree.root / "build/fail-fuzz").unlink()
        tree.expect(False, {"fuzz"}, "verdict", "ONLY=fuzz")
        tree.expect(True, {"sim"}, "verdict", "ONLY=sim", says="(3 flaky)")
        tree.edit("product.c")
        verdict("load", "0 of the 33 results")
        tree.edit("tests/verdict/saved.jsonl", "<<<<<<< HEAD\n")
        verdict("load", "restore the file with git", 1)


def test_a_file_with_an_older_time_is_built_before_it_is_recorded(build):
    with small_checkout() as tree:
        os.utime(tree.root / "product.c", (1, 1))
        tree.expect(True, {"a"}, "integration", "ONLY=a", says="product.c has an older time than its contents")
        tree.expect(False, {"b"}, "verdict", "ONLY=integration-basic/b", says="NOT RUN integration-basic: a\n")
        check((tree.root / "product.c").stat().st_mtime > 1, "make would not build the file")


def test_a_damaged_record_costs_one_test(build):
    with small_checkout() as tree:
        tree.expect(True, {"a", "b", "u"} | OTHERS, says="voids every result: .gitignore Makefile product.c\n")
        for name, text in (("sim", '{"a'), ("unit/u", ""), ("integration-basic/a", "[]"), ("fuzz", '{"key": [1]}')):
            (tree.record / f"{name}.json").write_text(text)
        tree.expect(True, {"sim", "u", "a", "fuzz"}, says=f"{tree.record}/sim.json is damaged")
        tree.expect(True, set())


def test_an_interrupted_or_overtaken_test_leaves_no_result(build):
    with small_checkout() as tree:
        tree.edit("build/hold-b")
        process = tree.start("tests/verdict/verdict.py", "run")
        wait(lambda: "b" in tree.ran(), 60, "the second test")
        process.send_signal(signal.SIGINT)
        output = process.communicate(timeout=stretched(60))[0]
        check(process.returncode == 1 and "NOT RUN integration-basic: b" in output and "FAIL" not in output, output)
        process = tree.start("make", "integration", "ONLY=b")
        wait(lambda: "b" in tree.ran(), 60, "the second test")
        tree.edit("product.c")
        (tree.root / "product.c").write_text("")  # The test may have read it meanwhile.
        (tree.root / "build/hold-b").unlink()
        output = process.communicate(timeout=stretched(60))[0]
        check("not recorded for make verdict: product.c has changed" in output, output)
        tree.expect(True, {"b"} | OTHERS)


FOR_A_FIX = {"interface", "unit-programs", "a", "b", "lineage"}  # The unit test's program does not change.


def test_a_small_fix_runs_the_tests_that_it_can_reach(build):
    with checkout_with_base() as (tree, base):
        tree.edit("product.c", "\n" * 30)
        output = tree.expect(True, FOR_A_FIX | {"c", "lint"}, "verdict", base, says="30 of at most 50 lines")
        for line in (f"base: all 36 tests have passed at {base[5:13]}", "31 tests have not run again and 7",
                     "RAN ON THESE FILES integration-full: c lineage\n", "NOT RUN AGAIN integration-full: d\n",
                     "NOT RUN AGAIN sim\n"):
            check(line in output, f"{line}: {output}")
        fixed = tree.commit()
        tree.expect(True, set(), "verdict", base)
        report = tree.start("tests/verdict/verdict.py", "report")
        check("verdict: not ready" in report.communicate()[0] and report.returncode == 1, "it counts as a whole one")
        tree.edit("tests/integration/test_d.py")
        tree.expect(True, {"unit-programs", "d"}, "verdict", base)
        tree.edit("tests/compat/upgrade.sh")
        tree.expect(True, {"test-upgrade"}, "verdict", base)
        for name in ("sim", "unit-address"):  # A failure counts, also of a test that the fix does not need.
            tree.edit(f"build/fail-{name}")
        tree.expect(False, {"u"}, "verdict", base, "ONLY=unit-address/u")
        tree.expect(False, {"sim"}, "verdict", base, "ONLY=sim", says=f"again: make verdict {base[:13]} ONLY=sim")
        tree.expect(False, set(), "verdict", base)
        (tree.root / "build/fail-unit-address").unlink()
        tree.edit("product.c")
        tree.expect(False, FOR_A_FIX | {"c", "d", "lint", "test-upgrade", "sim", "u"}, "verdict", base, says="FAIL sim")
        tree.edit("other.py", "\n" * 20)
        tree.expect(False, set(), "verdict", f"BASE={fixed}", says=f"whole verdict; the last base is {base[5:13]}")
        tree.expect(False, set(), "verdict", base, says="51 lines of the product")


def test_other_changes_need_a_whole_verdict(build):
    with checkout_with_base() as (tree, base):
        for path, text, cause in (("common/wire/wire.h", "\n", "wire.h can change the protocol"),
                                  ("Makefile", "\n", "Makefile can change how everything is built"),
                                  ("new.c", "\n", "names no tests for new.c"), ("product.h", "\n" * 51, "51 lines"),
                                  ("product.c", "\0", "51 lines")):
            tree.edit(path, text)
            tree.expect(False, set(), "verdict", base, says=cause)
            tree.git("stash", "--include-untracked")
        tree.expect(False, set(), "verdict", "BASE=--help", says="is not in this clone")
        tree.edit("other.py")
        tree.edit("build/fail-interface")
        tree.expect(False, {"interface"}, "verdict", base, says="FAIL same-interface")
        (tree.root / "build/fail-interface").rename(tree.root / "build/fail-d")
        tree.edit("other.py")
        tree.expect(False, FOR_A_FIX | {"d"}, "verdict", base, says="FAIL integration-full/d")
        (tree.root / "build/fail-d").unlink()
        tree.edit("other.py")
        bases = (tree.root / "tests/verdict/bases.txt").read_text()
        output = tree.start("make", "verdict").communicate(timeout=stretched(300))[0]
        check("commit the files" in output and (tree.root / "tests/verdict/bases.txt").read_text() == bases, output)
        base = tree.commit()
        tree.expect(True, set(), says=f"can stand on {base[:8]}; commit")
        tree.commit()
        tree.expect(True, set(), says=f"can stand on {base[:8]}\n")
        check(not tree.git("status", "--porcelain"), "a release needs a clean tree")


def test_the_reserved_files_exist(build):
    sys.path.insert(0, str(ROOT / "tests/verdict"))
    from small_fix import RESERVED
    paths = [*map(str, files("common", "operator", "release", "syncer", "worker")), *os.listdir(ROOT)]
    unused = [pattern for patterns in RESERVED.values() for pattern in patterns if not fnmatch.filter(paths, pattern)]
    check(not unused, f"these patterns of small_fix.py match no file: {unused}")


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
