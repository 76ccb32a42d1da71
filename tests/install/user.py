"""What a user does after installing: user.py CHECK..., in a folder with english.txt."""

import re
import shlex
import shutil
import subprocess
import sys
import textwrap
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
# Reads the quickstart's model without the package's help, and prints its loss on held-out text.
EXPORTED_LOSS = """
import json, torch
with open("runs/first-1/final/model.safetensors", "rb") as file:
    header, data = json.loads(file.read(int.from_bytes(file.read(8), "little"))), bytearray(file.read())
model = torch.nn.Sequential(torch.nn.Embedding(256, 64), torch.nn.Linear(64, 256))
for name, tensor in model.state_dict().items():
    tensor.view(-1).copy_(torch.frombuffer(data[slice(*header[name]["data_offsets"])], dtype=torch.float32))
text = torch.tensor(list(open("english.txt", "rb").read()[-50_000:]))
print(torch.nn.functional.cross_entropy(model(text[:-1]), text[1:]).item(), torch.__version__)
"""
NOTICE_JOB = """{apiVersion: diloco.dev/v1alpha1, kind: DecoupledDiLoCoJob, metadata: {name: notice}, spec: {
  training: {tokenBudget: 4096}, learners: {replicas: 1}, sync: {interval: 1000, fragments: 1, warmup: {steps: 0}}}}"""
LOSS_MAX = 3.0  # An untrained model has about 5.7.
BUILT_IN_JOB = """
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: tls}
spec:
  training: {tokenBudget: 20000, model: {width: 32, layers: 1, heads: 2}, data: {paths: [english.txt]}}
  sync: {fragments: 2}
  learners: {replicas: 1}
"""


def run(command: str, *arguments: str, succeeds: bool = True) -> str:
    done = subprocess.run([*shlex.split(command), *arguments], capture_output=True, text=True, timeout=900, check=False)
    assert (done.returncode == 0) == succeeds, f"{command}: {done.stdout[-3000:]}{done.stderr[-3000:]}"
    return done.stdout


def await_file(path: str) -> Path:
    deadline = time.monotonic() + 60
    while not Path(path).exists() and time.monotonic() < deadline:
        time.sleep(0.1)
    return Path(path)


def quickstart() -> None:
    """Run the page's script, job and command."""
    page = (HERE.parents[1] / "docs/quickstart.md").read_text(encoding="utf-8")
    Path("text.txt").write_bytes(Path("english.txt").read_bytes()[:-50_000])
    Path("train.py").write_text(re.search(r"^```python\n([^`]+)```", page, re.M)[1])
    Path("job.yaml").write_text(textwrap.dedent(re.search(r"^    apiVersion:.*\n(?:    .*\n)+", page, re.M)[0]))
    run(re.search(r"^    (diloco run .*)", page, re.M)[1])
    loss, torch = run("python3 -c", EXPORTED_LOSS).split()
    assert float(loss) < LOSS_MAX, f"the exported model has a loss of {loss}"
    print(f"checked: the quickstart with Python {sys.version.split()[0]} and PyTorch {torch}; loss {float(loss):.3f}")


def notice() -> None:
    """No round is due in this job, so tokens are merged only if the learner pushes them as it leaves."""
    Path("notice.yaml").write_text(NOTICE_JOB)
    script = '[ -e noticed ] && exec diloco stop notice; exec torchrun --standalone --local-addr 127.0.0.1 "$0"'
    run("diloco run notice.yaml --dir notice -- sh -c", script, str(HERE / "notice.py"), succeeds=False)
    assert Path("left").exists(), Path("notice/logs/learner-0.log").read_text()
    merged = int(re.search(r'"tokensMerged": *(\d+)', run("diloco status notice --json"))[1])
    assert merged >= 21 * 32, f"only {merged} tokens were merged"
    print(f"checked: a notice with {Path('left').read_text()} workers; {merged} tokens merged")


def invitation() -> None:
    """Train a job that has no learner of its own."""
    Path("home.yaml").write_text(BUILT_IN_JOB.replace("replicas: 1", "min: 0, replicas: 0"))
    with subprocess.Popen(["diloco", "run", "home.yaml", "--dir", "home", "--listen", "127.0.0.1:0"]) as home:
        try:
            await_file("home/logs/evaluator.log")
            run("diloco invite home --site new")
            run("diloco join new.invitation")
            assert home.wait(300) == 0
        finally:
            home.kill()
    print("checked: a site joined by invitation and finished the job")


def system_cas() -> None:
    """Check that libcurl and libdiloco accept a syncer once its certificate is in the system's bundle."""
    Path("tls.yaml").write_text(BUILT_IN_JOB)
    Path("token").write_text("test-secret\n")
    Path("req.cnf").write_text("[req]\ndistinguished_name = req\n")
    run("openssl req -config req.cnf -x509 -newkey ed25519 -nodes -subj /CN=test -keyout key.pem -out cert.pem "
        "-addext subjectAltName=IP:127.0.0.1")
    command = ("diloco-syncer --job tls.yaml --shard 0 --listen 127.0.0.1:0 --token-file token --port-file port "
               "--tls-cert cert.pem --tls-key key.pem")
    with subprocess.Popen(command.split()) as syncer:
        try:
            await_file("port")
            address = Path("port").read_text().split()[0]
            run(f"diloco status https://{address}", succeeds=False)
            shutil.copy("cert.pem", "trusted.pem")  # The system's bundle links here.
            run(f"diloco status https://{address}")
            run(f"diloco-worker learn --job tls.yaml --endpoints wss://{address} --token-file token")
        finally:
            syncer.kill()
    print("checked: CAs are found outside Debian's folders")


if __name__ == "__main__":
    for name in sys.argv[1:]:
        {check.__name__: check for check in (quickstart, notice, invitation, system_cas)}[name]()
