"""Runs the `console` blocks of a walkthrough, and compares the output with what the page shows."""
import contextlib
import json
import os
import pathlib
import re
import signal
import subprocess
import tempfile

from lib import kube
from lib.kube import check, wait
from lib.settings import ROOT, tools


def shape(line):
    """What stays the same between runs: the words, without figures and padding."""
    masked = re.sub(r"\S*\d\S*( \d+h\b)?", "#", line)
    masked = re.sub(r"^ *# +Warmup", "# Training", masked)  # A periodic progress line can show either phase.
    return re.sub(r"(?<=#) +- +(?=#)", " # ", masked).split()  # In a row of figures, a dash is one not yet measured.


class Page(contextlib.ExitStack):
    """A reader's folder and shell. Each namespace is a kubeconfig context, and the first is the current one."""

    def __init__(self, name, *namespaces, only=None, without=None):
        """`only` and `without` name a section that another test follows by itself."""
        super().__init__()
        self.text = (ROOT / f"docs/walkthroughs/{name}.md").read_text()
        if only or without:
            section = re.search(rf"(?ms)^## {only or without}\n.*?(?=^## |\Z)", self.text)[0]
            self.text = section if only else self.text.replace(section, "")
        self.steps = [step.splitlines() for step in re.split(r"(?m)^\$ ", "".join(self.blocks("console")))[1:]]
        self.missing = []
        self.namespaces = namespaces
        self.found = self.traces()
        self.folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory()), "project")
        self.folder.mkdir()
        config = json.loads(kube.kubectl("config", "view", "--minify", "--flatten", "-o", "json").stdout)
        current = config["contexts"][0]["context"]
        config["contexts"] = [{"name": one.name, "context": current | {"namespace": one.name}} for one in namespaces]
        config["current-context"] = namespaces[0].name
        self.folder.with_name("kubeconfig").touch(0o600)
        self.folder.with_name("kubeconfig").write_text(json.dumps(config))
        self.environment = os.environ | {"KUBECONFIG": str(self.folder.with_name("kubeconfig")), "TAG": kube.IMAGE_TAG,
                                         "PATH": f"{ROOT}/build/release/bin:{tools()}:{os.environ['PATH']}"}

    def blocks(self, language):
        return re.findall(rf"(?ms)^```{language}\n(.*?)^```$", self.text)

    def run(self, start, detach_at=None, alternatives=(), options=""):
        """Runs the next command, which begins with `start`. Presses Ctrl-C once its output matches `detach_at`.
        `alternatives` are texts that the page says the command may print instead. `options` are appended to the
        command, where they override the page's."""
        command, *shown = self.steps.pop(0)
        check(command.startswith(start) and ("^C" in shown) == bool(detach_at), f"the page's next step is {command}")
        command = f"{command} {options}".strip()
        output = self.folder.with_name("output")
        with output.open("w") as file:
            process = subprocess.Popen(["bash", "-o", "pipefail", "-c", f"exec {command}"], env=self.environment,
                                       cwd=ROOT if command.startswith("helm") else self.folder,
                                       stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        try:
            if detach_at:
                wait(detach_at, 300, lambda: process.poll() is not None or re.search(detach_at, output.read_text()))
                process.send_signal(signal.SIGINT)
            wait(command, 300, lambda: process.poll() is not None)
        finally:
            process.kill()
            print(f"$ {command}\n{output.read_text()}", flush=True)
        check(process.returncode == (5 if detach_at else 0), f"{command}: exit status {process.returncode}")
        printed = [shape(line) for line in output.read_text().splitlines()]
        check(all(f"`{text}`" in self.text for text in alternatives), f"the page does not mention {alternatives}")
        if not any(text in output.read_text() for text in alternatives):
            self.missing += [line for line in shown if line not in ("...", "^C") and shape(line) not in printed]
        return output.read_text()

    def traces(self) -> set[tuple[str, str]]:
        """What a reader could leave behind: objects in the namespaces, and cordoned nodes."""
        objects = {(kind, f"{namespace.name}/{item['metadata']['name']}") for namespace in self.namespaces
                   for kind in ("pods", "service", "pvc", "configmap", "secret") for item in namespace.list(kind)
                   if item["metadata"]["name"] != "kube-root-ca.crt"}  # Kubernetes adds it some time after the start.
        nodes = json.loads(kube.kubectl("get", "nodes", "-o", "json").stdout)["items"]
        return objects | {("cordon", node["metadata"]["name"]) for node in nodes if node["spec"].get("unschedulable")}

    def clean_up(self) -> None:
        """Runs the page's remaining commands, and waits until the cluster is as the page found it."""
        def nothing_is_left() -> bool:
            left = self.traces() - self.found
            check(not left, f"the page leaves {sorted(left)}")
            return True

        while self.steps:
            self.run("kubectl delete")
        wait("nothing is left", 300, nothing_is_left, every=2)

    def __exit__(self, kind, *details):
        super().__exit__(kind, *details)
        if not kind:
            check(not self.steps, f"the test has not run {self.steps}")
            check(not self.missing, f"the page shows lines that were not printed: {self.missing}")
