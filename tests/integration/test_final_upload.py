#!/usr/bin/env python3
"""The upload before a planned stop survives a brief failure of any request, and gives up on a lasting one."""
import signal

from lib import folder_bucket
from lib.ensemble import check, main

COMMANDS = ("cat", "lsf", "copyto", "touch", "copy")
FAIL = '''left=$(cat failures 2> /dev/null)
if [ "${left:-0}" -gt 0 ]; then echo $((left - 1)) > failures; printf "{"; exit 1; fi'''


def final_upload(build, command, failures):
    """Return the upload's outcome, the number of complete checkpoints, and whether all failures have happened."""
    with folder_bucket.running_job(build, command, FAIL) as e:
        left = e.folder / "failures"
        e.signal("learner-0", signal.SIGTERM)
        e.wait_exit("learner-0", 30)
        left.write_text(f"{failures}\n")
        e.post("/upload")
        e.wait(lambda: e.status()["finalUpload"] in ("done", "failed"), 60, "the end of the upload", every=0.2)
        complete = list(e.folder.glob("store/runs/*/checkpoints/*/*.done"))
        return e.status()["finalUpload"], len(complete), left.read_text() == "0\n"


def test_every_request_may_fail_twice(build):
    for command in COMMANDS:
        result = final_upload(build, command, 2)
        check(result == ("done", 1, True), f"{command}: {result}")


def test_a_lasting_failure_is_reported(build):
    result = final_upload(build, "copy", 10**6)
    check(result == ("failed", 0, False), result)


if __name__ == "__main__":
    main([test_every_request_may_fail_twice, test_a_lasting_failure_is_reported])
