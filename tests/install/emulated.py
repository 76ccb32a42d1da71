"""Runs the arm64 wheel's programs under qemu, beside those of the x86-64 wheel."""

import json
import os
import shlex
import shutil
import subprocess
from pathlib import Path

from user import await_file, run

# qemu is slow at floating point.
JOB = """{apiVersion: diloco.dev/v1alpha1, kind: DecoupledDiLoCoJob, metadata: {name: arm}, spec: {
  training: {tokenBudget: 2560, batchSequences: 2, data: {paths: [english.txt]},
             model: {width: 32, layers: 1, heads: 2, sequenceLength: 16}},
  sync: {fragments: 2, interval: 4}, syncer: {shards: 2, keepPushes: true}, learners: {replicas: 1}}}"""


def programs(wheel, folder):
    shutil.unpack_archive(wheel, folder, "zip")
    for program in (folder / "_diloco_programs/bin").iterdir():
        program.chmod(0o755)
    return folder / "_diloco_programs/bin"


def check(folder, x86_wheel, arm_wheel, arm_root):
    os.chdir(folder)
    x86, arm = programs(x86_wheel, Path("x86")), programs(arm_wheel, Path("arm"))
    qemu = f"qemu-aarch64-static -cpu neoverse-n1 -L {shlex.quote(str(arm_root))}"
    for program in x86.iterdir():
        assert run(f"{qemu} {arm / program.name} --help") == run(f"{program} --help") != "", program.name
    print(f"checked: {len(list(x86.iterdir()))} programs start")

    Path("job.yaml").write_text(JOB)
    Path("token").write_text("test-secret\n")
    syncers = [subprocess.Popen(f"{x86}/diloco-syncer --job job.yaml --shard {shard} --listen 127.0.0.1:0 --token-file "
                                f"token --port-file port-{shard} --state-dir state-{shard}".split())
               for shard in (0, 1)]
    try:
        endpoints = ",".join(f"ws://{await_file(f'port-{shard}').read_text().split()[0]}" for shard in (0, 1))
        run(f"{qemu} {arm}/diloco-worker learn --job job.yaml --threads 1 --endpoints {endpoints} --token-file token")
    finally:
        for syncer in syncers:
            syncer.terminate()
            syncer.wait(60)
    replay = json.loads(run(f"{qemu} {arm}/diloco-replay state-0 state-1 --threads 1 --json"))
    rounds = replay["replayedRounds"]
    assert rounds >= 10, replay
    print(f"checked: an arm64 learner trained with x86 syncers, and arm64 replayed {rounds} merges exactly")
