"""Turns a new job into one of merge rule 3, which has a step scale and which only earlier versions create."""
import contextlib
import signal
import sqlite3


def use_rule_3(ensemble):
    """Call it before any learner has joined. The job's only syncer is stopped afterwards."""
    if "syncer-0" not in ensemble.processes:
        ensemble.start_syncer()
    ensemble.signal("syncer-0", signal.SIGKILL)
    ensemble.wait_exit("syncer-0", 10, code=None)
    with contextlib.closing(sqlite3.connect(ensemble.folder / "state-0" / "tape.db")) as tape, tape:
        tape.execute("""UPDATE specs SET spec = replace(spec, 'merge-rule":"7"', 'merge-rule":"3"')""")
