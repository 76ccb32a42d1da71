"""A real Slurm of four nodes with one pretended GPU each, in the test's own network namespace."""
import os
import socket
import subprocess

from lib import shaped
from lib.ensemble import stretched, wait

NODES = 4
CONFIGURATION = """ClusterName=test
SlurmctldHost={host}(127.0.0.1)
AuthInfo=socket={here}/munge,cred_expire=10
StateSaveLocation={here}/state
SlurmdSpoolDir={here}/spool-%n
SlurmctldPidFile={here}/pid
SlurmdPidFile={here}/pid-%n
ProctrackType=proctrack/linuxproc
MpiDefault=none
MailProg=/bin/true
GresTypes=gpu
SelectType=select/cons_tres
SlurmdParameters=config_overrides
SchedulerParameters=sched_interval=2,bf_interval=2
ReturnToService=2
PreemptType=preempt/partition_prio
PreemptMode=REQUEUE
{nodes}
PartitionName=low Nodes=ALL Default=YES PriorityTier=1
PartitionName=high Nodes=ALL PriorityTier=2
"""


class Slurm:
    """It runs in the folder of a `Home`, and ends with that. Calling it runs one of Slurm's commands."""

    def __init__(self, home):
        assert os.environ.get(shaped.MARK), "call shaped.enter() first"
        host, here, self._home = socket.gethostname().split(".")[0], home.folder / "slurm", home
        here.mkdir()
        (here / "key").write_bytes(os.urandom(128))
        (here / "key").chmod(0o600)
        (here / "gres.conf").write_text("Name=gpu File=/dev/null\n")
        nodes = "\n".join(f"NodeName=n{i} NodeHostname={host} NodeAddr=127.0.0.1 Port={6900 + i} CPUs=1 Gres=gpu:1"
                          for i in range(NODES))
        (here / "slurm.conf").write_text(CONFIGURATION.format(host=host, here=here, nodes=nodes))
        os.environ["SLURM_CONF"] = str(here / "slurm.conf")
        # Slurm resolves no address on a machine that has only 127.0.0.1.
        subprocess.run(["ip", "addr", "replace", "10.78.0.1", "dev", "lo"], check=True)
        home.start("munged", ["munged", "-F", "-f", f"--key-file={here}/key", f"--socket={here}/munge",
                              f"--pid-file={here}/munge.pid", f"--seed-file={here}/seed"])
        wait((here / "munge").exists, 30, "munged")
        home.start("slurmctld", ["slurmctld", "-D"])
        for i in range(NODES):
            home.start(f"slurmd-{i}", ["slurmd", "-D", "-N", f"n{i}"])
        wait(lambda: self("sinfo", "-hN", "-p", "low", "-o", "%t").split() == ["idle"] * NODES, 60, "nodes", every=0.5)
        home.callback(self._cancel_all)

    def __call__(self, *command):
        return subprocess.check_output(command, cwd=self._home.folder, text=True, timeout=stretched(60)).strip()

    def _cancel_all(self):
        self("scancel", "--user=root")
        wait(lambda: not self("squeue", "-h"), 60, "the end of all jobs", every=0.5)
