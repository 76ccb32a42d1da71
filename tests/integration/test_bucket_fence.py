#!/usr/bin/env python3
"""A syncer that is replaced during a request to its bucket notices that before it writes the next marker."""
import json

from lib import folder_bucket
from lib.ensemble import TEXT, Ensemble, check, main, manifest

TAKE_OVER = "if [ -d {0}/terms ]; then mv {0}/terms {0}/store/runs/test/; fi"


def written_after_takeover(build, command):
    """Publish a higher term during an upload's first `rclone COMMAND`, and return the checkpoint's names."""
    job = manifest(TEXT, training={"tokenBudget": 10**9}, learners={"replicas": 1}, syncer={"checkpointSeconds": 0},
                   bucket={"url": folder_bucket.URL})
    with Ensemble(build, job) as e:
        lease = e.folder / "store/runs/test/writer.json"
        e.start_syncer(prefix=[*folder_bucket.prefix(e.folder, command, TAKE_OVER.format(e.folder)), "DILOCO_TERMS=0"])
        e.start_learner(0, extra=["--step-seconds", "0.02"])
        text = e.wait(lambda: e.status()["round"] > 0 and lease.exists() and lease.read_text(), 60, "the lease")
        e.wait(lambda: e.metrics()["diloco_bucket_lag_seconds"] == 0, 60, "an idle uploader")
        successor = json.loads(text) | {"term": 1}
        (e.folder / "draft").mkdir()
        (e.folder / f"draft/{int(successor['job']):x}-0.json").write_text(json.dumps(successor))
        (e.folder / "draft").rename(e.folder / "terms")
        e.post("/checkpoint")
        e.wait(lambda: "has been replaced" in e.log("syncer-0"), 60, "the fence")
        return [path.name for path in lease.parent.glob("checkpoints/*/*")]


def test_a_takeover_during_the_listing_prevents_the_upload(build):
    names = written_after_takeover(build, "lsf")
    check(not names, names)


def test_a_takeover_during_the_upload_leaves_it_incomplete(build):
    for command in ("touch", "copy"):
        names = written_after_takeover(build, command)
        check(names and not any(name.endswith(".done") for name in names), f"{command}: {names}")


if __name__ == "__main__":
    main([test_a_takeover_during_the_listing_prevents_the_upload,
          test_a_takeover_during_the_upload_leaves_it_incomplete])
