#!/usr/bin/python3
"""Runs the cluster tests: run.py --build build/san-address [TEST...]

Without KUBECONFIG: brings a cluster up on this machine (root), imports the images of BUILD/images, and takes it down
again, also when it is interrupted or killed. With KUBECONFIG: uses that cluster, whose nodes must be able to pull
DILOCO_IMAGE_PREFIX/ diloco-operator:DILOCO_IMAGE_TAG and the two others; what stops nodes or gives them capacity is
then left out. A cluster that was brought up by hand (cluster.py up) is used and stays.

A test is a program that exits 0 only when what it claims held. After the tests the logs of every container that ran
are searched for reports of sanitizers. Closes with "cluster: N passed, N failed, N skipped"; a test skips a scenario by
printing a line that begins with "NOT RUN". TEST_SECONDS is as in run_integration.sh.

Tests run side by side, each with its own operator and namespaces, except as ALONE and CHANGE_NODES say.
"""
import argparse
import concurrent.futures
import contextlib
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import threading
import time

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import cluster, daemons, kube, nodes  # noqa: E402
from lib.settings import HERE, KUBECONFIG, ROOT, STATE, fail, say, tools  # noqa: E402
import durations  # noqa: E402
from patience import Patience  # noqa: E402

IMAGES = ("diloco-operator", "diloco-syncer", "diloco-worker")
# These install the whole chart, or controllers or firewall rules that act on every namespace.
ALONE = {"test_firewall", "test_lifecycle", "test_helm_upgrade", "test_helm_trial", "test_helm_halt", "stored_job",
         "soak", "long_addons",
         "long_autoscalers", "long_placement", "long_sharing", "long_sizing",
         "long_submit", "long_volcano", "long_walkthroughs", "long_zones", "released_images"}
# These stop the second node, need it running, or change capacities. They run one after another, beside the rest.
CHANGE_NODES = {"long_elastic", "long_failover", "test_disruptions", "test_elastic", "test_failover", "test_gangs", "test_healing",
                "test_scaling", "test_spot", "test_torchrun", "test_way_back"}
OTHERS_AT_ONCE = 3
INTERRUPTED = threading.Event()
REPORT = re.compile(r"ERROR: (?:Address|Leak|Thread)Sanitizer|runtime error: |AddressSanitizer:DEADLYSIGNAL")
SKIPPED = []  # The scenarios that tests have left out.
REPORT_LINES = 25  # Enough for the stacks of the access and the free.


def cpu_seconds(process):
    """What a running test and its finished children have used."""
    fields = pathlib.Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def container_logs():
    return sorted((STATE / "kept-logs").glob("*.log"))


def sanitizer_reports(logs):
    for log in logs:
        text = log.read_text(encoding="utf-8", errors="replace")
        for match in REPORT.finditer(text):
            yield "\n    ".join([f"{log.name}:", *text[match.start():].splitlines()[:REPORT_LINES]])


def run_test(test, log_dir, environment):
    """Whether it held; its output goes to a log of its own and is shown when it did not."""
    name = test.stem.removeprefix("test_")
    if INTERRUPTED.is_set():
        return False
    log = log_dir / f"{test.stem}.log"
    started = time.monotonic()
    with open(log, "w", encoding="utf-8") as out:
        process = subprocess.Popen([sys.executable, test, "--build", log_dir.parents[1]], stdin=subprocess.DEVNULL, stdout=out, stderr=subprocess.STDOUT,
                                   env=environment, start_new_session=True)
        patience = Patience(durations.limit("cluster", name), ample=1)
        cpu = 0
        try:
            while process.poll() is None and not patience.is_over() and not INTERRUPTED.is_set():
                cpu = cpu_seconds(process)
                time.sleep(0.2)
            code = process.returncode if process.returncode is not None else f"no end within {patience.so_far()} s"
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
    lines = log.read_text(encoding="utf-8", errors="replace").splitlines()
    took = time.monotonic() - started
    has_report = any(REPORT.search(line) for line in lines)
    held = code == 0 and bool(lines) and not has_report
    if held:
        (log_dir / f"{test.stem}.passed").write_text(f"{took:.1f} {cpu:.1f}")
        print(f"  ok   {test.stem:<28} {took:6.1f} s  {lines[-1]}", flush=True)
        for line in lines:
            if line.startswith("NOT RUN"):
                SKIPPED.append(line)
                print(f"  SKIP {test.stem}, {line}", flush=True)
        return True
    print(f"  FAIL {test.stem} ({took:.1f} s, {code}; log: {log})")
    print("\n".join(lines[-250:]), flush=True)
    return False


def run_tests(tests, log_dir, environment):
    """Whether each one held."""
    results = [run_test(test, log_dir, environment) for test in tests if test.stem in ALONE]
    rest = [test for test in tests if test.stem not in ALONE]
    # The longest go first, so that none is left over for the end.
    rest.sort(key=lambda test: -durations.expected("cluster", test.stem.removeprefix("test_")).wall)
    if not rest:
        return results
    lane = concurrent.futures.ThreadPoolExecutor
    with kube.shared_objects(), lane(1) as on_nodes, lane(OTHERS_AT_ONCE) as others:
        futures = [(on_nodes if test.stem in CHANGE_NODES else others).submit(run_test, test, log_dir, environment) for test in rest]
        try:
            return results + [future.result() for future in futures]
        finally:
            INTERRUPTED.set()


def search_logs(log_dir, whole):
    """No container that ran has reported a fault of memory; after a `whole` run there were logs of all three
    programs to look at."""
    logs = container_logs()
    kept = log_dir / "containers"
    shutil.rmtree(kept, ignore_errors=True)
    kept.mkdir(parents=True)
    for log in logs:
        shutil.copyfile(log, kept / log.name)
    reports = list(sanitizer_reports(logs))
    containers = [log.name.rsplit("_", 2)[1] for log in logs]
    counts = {name: containers.count(name) for name in ("operator", "syncer", "learner")}
    for report in reports:
        print(f"  sanitizer: {report}")
    seen = ", ".join(f"{number} of {name}s" for name, number in counts.items())
    print(f"  logs of {len(logs)} containers ({seen}) searched: {len(reports)} reports of sanitizers", flush=True)
    return not reports and (all(counts.values()) or not whole)


def run_all(tests, build, log_dir, own, environment):
    """How many tests passed and failed; the cluster that they needed is up in between only."""
    started_here = False
    passed = failed = 0
    try:
        if own:
            archives = [build / "images" / f"{name}.tar" for name in IMAGES]
            missing = [str(archive) for archive in archives if not archive.exists()]
            if missing:
                fail(f"no {', '.join(missing)}; run make images first")
            started_here = cluster.up(owner=None if cluster.is_up() else os.getpid())
            for archive in archives:
                nodes.import_image(archive)
            environment.update(KUBECONFIG=str(KUBECONFIG), DILOCO_CLUSTER_OWN="1")
        environment["PATH"] = f"{tools()}:{environment['PATH']}"
        os.environ["KUBECONFIG"] = environment["KUBECONFIG"]
        results = run_tests(tests, log_dir, environment)
        passed, failed = results.count(True), results.count(False)
        if own:
            say(f"CPU: {daemons.cpu_seconds():.0f} s in daemons and pods, {sum(os.times()[:4]):.0f} s in tests")
            if search_logs(log_dir, passed + failed > 5):
                passed += 1
            else:
                failed += 1
    finally:
        if started_here:
            shutil.copytree(STATE / "logs", log_dir / "daemons", dirs_exist_ok=True)
            say("taking the cluster down")
            if cluster.down():
                passed += 1  # Nothing is left behind: processes, mounts, namespaces, links, chains, cgroups.
            else:
                failed += 1
    return passed, failed


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--build", required=True)
    parser.add_argument("tests", nargs="*")
    args = parser.parse_args()
    build = pathlib.Path(args.build).resolve()
    tests = [pathlib.Path(test).resolve() for test in args.tests] or sorted(HERE.glob("test_*.py"))
    log_dir = build / "log" / "cluster"
    log_dir.mkdir(parents=True, exist_ok=True)
    own = not os.environ.get("KUBECONFIG")
    # Checks of leaks are the unit tests' matter; here they would double the time of the many short `diloco check`.
    environment = {"ASAN_OPTIONS": "detect_leaks=0", **os.environ}
    signal.signal(signal.SIGTERM, lambda *_: (INTERRUPTED.set(), sys.exit(143)))
    subprocess.run([HERE / "build_tools.sh"], check=True)
    with cluster.tests_locked() if own else contextlib.nullcontext():
        passed, failed = run_all(tests, build, log_dir, own, environment)
    print(f"cluster: {passed} passed, {failed} failed, {len(SKIPPED)} skipped")
    sys.exit(0 if failed == 0 and passed > 0 else 1)


if __name__ == "__main__":
    os.chdir(ROOT)
    main()
