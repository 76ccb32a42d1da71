#!/usr/bin/env python3
"""Check that user_actions.py finds planted faults: selftest_user_actions.py [--build DIR] [--only WORD]

The programs are linked once more, with copies of a few sources that hold every fault behind a switch. With one switch
on, the test has to fail with one of its default seeds, and for that fault's reason.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from user_actions import DEFAULT_SEEDS

ROOT = Path(__file__).resolve().parents[2]
PROGRAMS = {
    "diloco": "cli/commands/main_diloco",
    "diloco-syncer": "syncer/main_diloco_syncer",
    "diloco-export": "syncer/export/main_diloco_export",
    "diloco-worker": "worker/main_diloco_worker",
}
SWITCH = '(getenv("PLANTED") != NULL && atoi(getenv("PLANTED")) == {number})'
BUCKETS, EXPORTS = DEFAULT_SEEDS  # Named after what their sequences mostly do.

# What is wrong, the seed that finds it, the failure that it must cause, the source, its right text, and the wrong one
# with the switch as ON.
FAULTS = (
    (
        "a run takes every checkpoint for its own",
        BUCKETS,
        r"mistype_path.* edit: job-\d+ uploaded",
        "common/lineage.c",
        "*out = found != 0;\n    return rc;\n}\n\nenum",
        "*out = ON || found != 0;\n    return rc;\n}\n\nenum",
    ),
    (
        "a restored run prunes its ancestor's last checkpoint",
        BUCKETS,
        r"the newest checkpoint of .* lost",
        "syncer/backup/catalog.c",
        "!is_newest_of_its_job(catalog, entry)",
        "(ON || !is_newest_of_its_job(catalog, entry))",
    ),
    (
        "a second writer is let in",
        BUCKETS,
        r"twin was not refused",
        "syncer/backup/writer.c",
        'dl_json_bool(root, "released", false)',
        '(ON || dl_json_bool(root, "released", false))',
    ),
    (
        "a bucket that does not exist counts as empty",
        BUCKETS,
        r"nowhere was not refused",
        "syncer/backup/writer.c",
        "return dl_bucket_check_exists(",
        "return ON ? DL_OK : dl_bucket_check_exists(",
    ),
    (
        "an export replaces another run's on a volume or in a bucket",
        EXPORTS,
        r"the finished export .* lost",
        "common/export_folder.c",
        "if (found->run == run) {",
        "if ((ON && policy == DL_EXPORT_SHARED) || found->run == run) {",
    ),
    (
        "an export replaces another run's in a local folder",
        EXPORTS,
        r"'export'.*exit code 0, not 2",
        "common/export_folder.c",
        "return DL_EXPORT_REFUSE;",
        "return ON ? DL_EXPORT_WRITE : DL_EXPORT_REFUSE;",
    ),
    (
        "undone tokens count again",
        EXPORTS,
        r"roll_back: .*reported tokens that are in the model",
        "syncer/core/members.c",
        "if (!core->was_rolled_back ||",
        "if (ON || !core->was_rolled_back ||",
    ),
    (
        "a planned stop uploads nothing",
        BUCKETS,
        r"the stop lost tokens",
        "syncer/server/final_upload.c",
        "if (!has_weights(server)) {",
        "if (ON || !has_weights(server)) {",
    ),
)


def plant(folder: Path) -> list[Path]:
    """Compile the sources that hold faults, and return their objects."""
    texts: dict[str, str] = {}
    for number, (what, _, _, source, right, wrong) in enumerate(FAULTS, 1):
        text = texts.get(source) or (ROOT / source).read_text()
        if text.count(right) != 1:
            sys.exit(f"{source} has changed: update the fault '{what}'")
        texts[source] = text.replace(right, re.sub(r"\bON\b", SWITCH.format(number=number), wrong))
    objects = [folder / (source.replace("/", "-") + ".o") for source in texts]
    for text, target in zip(texts.values(), objects, strict=True):
        subprocess.run(
            [
                "cc",
                "-std=gnu23",
                "-O1",
                "-D_GNU_SOURCE",
                "-include",
                "stdlib.h",
                f"-I{ROOT}",
                "-xc",
                "-c",
                "-",
                "-o",
                target,
            ],
            input=text,
            text=True,
            check=True,
        )
    return objects


def link(build: Path, folder: Path, objects: list[Path]) -> None:
    query = ["make", "-s", "--no-print-directory", "-C", ROOT, "--eval=libraries: ; @echo $(LIBS)", "libraries"]
    libraries = subprocess.check_output(query, text=True)
    archives = [path for path in (build / "lib").glob("*.a") if path.name != "libdiloco.a"]
    (folder / "bin").mkdir()
    for name, main_object in PROGRAMS.items():
        subprocess.run(
            [
                "cc",
                "-pthread",
                "-o",
                folder / "bin" / name,
                build / "obj" / f"{main_object}.o",
                *objects,
                "-Wl,--as-needed",
                "-Wl,--start-group",
                *archives,
                "-Wl,--end-group",
                *libraries.split(),
            ],
            check=True,
        )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=Path, default=Path("build/release"))
    parser.add_argument("--only", default="", help="a word from the faults to plant")
    options = parser.parse_args()
    results = []
    with tempfile.TemporaryDirectory(prefix="diloco-planted-") as name:
        link(options.build.resolve(), Path(name), plant(Path(name)))
        for number, (what, seed, failure, *_) in enumerate(FAULTS, 1):
            if options.only not in what:
                continue
            done = subprocess.run(
                [sys.executable, ROOT / "tests/sim/user_actions.py", "--build", name],
                env=os.environ | {"PLANTED": str(number), "ACTION_SEEDS": str(seed), "CASE": ""},
                capture_output=True,
                text=True,
                errors="replace",
                check=False,
            )
            report = next((line for line in done.stdout.splitlines() if line.startswith("FAIL")), "the test passed")
            results.append(re.search(failure, report) is not None)
            print(f"  {'found ' if results[-1] else 'MISSED'}  {what}")
            print(f"          {report.split('AssertionError: ')[-1][:260]}", flush=True)
    print(f"planted faults: {sum(results)} of {len(results)} found")
    return 0 if results and all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
