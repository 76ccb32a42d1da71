#!/usr/bin/env python3
"""The audit of the built-in trainer, through two shards, a lost learner, a lost syncer and a resume."""
import json
import pathlib
import re
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import TEXT, check, main, manifest, stretched
from test_run import ENDLESS, PACED, STOPPED, Run, wait


def test_audit_outlives_syncers(build):
    with Run(build, manifest(TEXT, syncer={"shards": 2}, **ENDLESS), PACED) as run:
        run.training(2)
        run.ask("kill", "run", "learner", "1")
        saved = run.dir / "state/shard-0/audit.json"
        wait(lambda: json.loads(saved.read_text())["restarts"] == 1, 40, "the saved restart")
        run.ask("kill", "run", "syncer", "0")
        wait(lambda: run.has_event("started again", "syncer-0"), 20, "the restart of shard 0")
        wait(lambda: run.status()["shardsHeard"] == 2 and run.status()["connected"] == 2, 30, "both learners again")
        check("; 1 restart" in run.ask("status", "run"), run.ask("status", "run"))
        run.ask("stop", "run")
        run.exit(60, code=STOPPED)
        audit = run.report()["status"]["audit"]
        line = f"audit: {audit['summary']}\n"
        check(audit["restarts"] == 1 and "warnings" not in audit and line in run.text(), audit)
        check(line in (run.dir / "report.md").read_text(), "the report lacks the audit")
        trained = run.report()["status"]["data"]["counted"]
        check(trained > 0 and abs(audit["passes"] * audit["items"] - trained) < 1, f"{trained} are counted: {audit}")

        job = json.loads((run.folder / "job.json").read_text())
        job["spec"]["training"]["tokenBudget"] = run.report()["tokens"] + 50000
        (run.folder / "job.json").write_text(json.dumps(job))
        resumed = subprocess.run([run.diloco, "run", "job.json", "--resume", "run", *PACED], cwd=run.folder, text=True,
                                 capture_output=True, timeout=stretched(90), check=False)
        check(re.search(r"^audit: .* items, .*; 3 restarts$", resumed.stdout, re.M), resumed.stdout + resumed.stderr)


if __name__ == "__main__":
    main([test_audit_outlives_syncers])
