"""Drives Chromium through its DevTools protocol, over a pipe: nothing but the Debian package chromium is needed.

    with Browser() as browser:
        page = browser.open("http://127.0.0.1:8080/", width=1200, height=800)
        page.wait("document.title === 'demo'", 10)
        page.picture("page.png")

A page keeps what went wrong in it (`troubles`) and the addresses that it asked for (`requests`)."""
import base64
import fcntl
import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import threading

from lib.ensemble import Failure, wait
from lib.patience import stretched

FLAGS = ("--headless", "--disable-gpu", "--disable-background-networking", "--disable-component-update", "--disable-sync",
         "--disable-extensions", "--disable-dev-shm-usage", "--no-first-run", "--no-default-browser-check", "--hide-scrollbars",
         "--remote-debugging-pipe")
ANSWER_SECONDS = 20
FRAME_DELAY_MS = 200  # As on a busy machine, so that a test which reads the page before it is drawn always fails.


class Browser:
    def __init__(self):
        program = shutil.which("chromium")
        if program is None:
            raise Failure("no chromium here: tests/deps.sh page installs it")
        self.folder = tempfile.mkdtemp(prefix="diloco-browser-")
        self.pages, self.answers, self.asked = {}, {}, 0
        self.changed = threading.Condition()
        # The browser reads commands from descriptor 3 and writes answers to 4.
        to_read, to_write = os.pipe()
        from_read, from_write = os.pipe()
        ends = [fcntl.fcntl(end, fcntl.F_DUPFD, 10) for end in (to_read, from_write)]

        def place():
            os.dup2(ends[0], 3)
            os.dup2(ends[1], 4)

        flags = [*FLAGS, f"--user-data-dir={self.folder}/profile", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
        with open(f"{self.folder}/log", "wb") as log:
            self.process = subprocess.Popen([program, *flags, "about:blank"], stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                            close_fds=False, preexec_fn=place, env={**os.environ, "HOME": self.folder})
        for end in (to_read, from_write, *ends):
            os.close(end)
        self.commands = os.fdopen(to_write, "wb", buffering=0)
        self.events = os.fdopen(from_read, "rb")
        threading.Thread(target=self.listen, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, kind, value, tape):
        self.process.terminate()
        try:
            self.process.wait(stretched(5))
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        self.commands.close()
        shutil.rmtree(self.folder, ignore_errors=True)

    def listen(self):
        """Reads messages, which end with a zero byte each, until the browser has ended."""
        rest = b""
        while part := self.events.read1(1 << 16):
            *messages, rest = (rest + part).split(b"\0")
            for message in map(json.loads, messages):
                with self.changed:
                    if "id" in message:
                        self.answers[message["id"]] = message
                    elif message.get("sessionId") in self.pages:
                        self.pages[message["sessionId"]].note(message["method"], message["params"])
                    self.changed.notify_all()

    def ask(self, method, session=None, **parameters):
        """Sends a command and returns its result."""
        with self.changed:
            self.asked += 1
            number = self.asked
            command = {"id": number, "method": method, "params": parameters, **({"sessionId": session} if session else {})}
            self.commands.write(json.dumps(command).encode() + b"\0")
            if not self.changed.wait_for(lambda: number in self.answers, stretched(ANSWER_SECONDS)):
                raise Failure(f"the browser did not answer {method}; its log: {pathlib.Path(self.folder, 'log').read_text()[-2000:]}")
            answer = self.answers.pop(number)
        if "error" in answer:
            raise Failure(f"{method}: {answer['error']['message']}")
        return answer["result"]

    def close(self, page):
        self.ask("Target.disposeBrowserContext", browserContextId=page.context)

    def open(self, address, width=1200, height=900, scale=1, dark=False, phone=False, still=False,
             frame_delay_ms=FRAME_DELAY_MS):
        """Opens a page of the given size in a window of its own, which shares nothing with others. `still`: as for
        people who want no movement."""
        context = self.ask("Target.createBrowserContext")["browserContextId"]
        target = self.ask("Target.createTarget", url="about:blank", browserContextId=context)["targetId"]
        session = self.ask("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        page = self.pages[session] = Page(self, session, context)
        for domain in ("Page", "Runtime", "Log", "Network"):
            page.ask(f"{domain}.enable")
        page.ask("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=scale, mobile=phone)
        page.ask("Emulation.setEmulatedMedia", features=[
            {"name": "prefers-color-scheme", "value": "dark" if dark else "light"},
            {"name": "prefers-reduced-motion", "value": "reduce" if still else "no-preference"}])
        if frame_delay_ms:
            page.ask("Page.addScriptToEvaluateOnNewDocument",
                     source=f"window.requestAnimationFrame = draw => setTimeout(draw, {frame_delay_ms})")
        page.ask("Page.navigate", url=address)
        return page


class Page:
    def __init__(self, browser, session, context):
        self.browser, self.session, self.context = browser, session, context
        self.troubles, self.requests = [], []

    def note(self, method, event):
        if method == "Runtime.exceptionThrown":
            details = event["exceptionDetails"]
            self.troubles.append(details.get("exception", {}).get("description") or details["text"])
        elif method == "Runtime.consoleAPICalled" and event["type"] in ("error", "assert"):
            self.troubles.append(" ".join(str(part.get("value", part.get("description"))) for part in event["args"]))
        elif method == "Log.entryAdded" and event["entry"]["level"] == "error":
            self.troubles.append(f"{event['entry']['text']} {event['entry'].get('url', '')}")
        elif method == "Network.requestWillBeSent":
            self.requests.append(event["request"]["url"])

    def ask(self, method, **parameters):
        return self.browser.ask(method, self.session, **parameters)

    def value(self, expression):
        """What an expression of JavaScript is in the page; a promise is awaited."""
        answer = self.ask("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        if "exceptionDetails" in answer:
            raise Failure(f"{expression}: {answer['exceptionDetails'].get('exception', {}).get('description')}")
        return answer["result"].get("value")

    def wait(self, expression, seconds, what=None):
        return wait(lambda: self.value(expression), seconds, what or expression, also=(Failure,))

    def accessible(self):
        """What a screen reader finds: role, name, description and whether keys reach it, of each node that it tells."""
        def told(node, name):
            return node.get(name, {}).get("value", "")

        return [{**{name: told(node, name) for name in ("role", "name", "description")},
                 "focusable": any(entry["name"] == "focusable" and entry["value"]["value"] for entry in node.get("properties", ()))}
                for node in self.ask("Accessibility.getFullAXTree")["nodes"] if not node["ignored"]]

    def press(self, *keys):
        for key in keys:
            text = {"text": key} if len(key) == 1 else {"text": "\r"} if key == "Enter" else {}
            code = {"Enter": 13, "Tab": 9, "Escape": 27, "ArrowLeft": 37, "ArrowUp": 38, "ArrowRight": 39, "ArrowDown": 40}.get(key, 0)
            self.ask("Input.dispatchKeyEvent", type="keyDown", key=key, windowsVirtualKeyCode=code, **text)
            self.ask("Input.dispatchKeyEvent", type="keyUp", key=key, windowsVirtualKeyCode=code)

    def point(self, x, y):
        self.ask("Input.dispatchMouseEvent", type="mouseMoved", x=x, y=y)

    def picture(self, path, whole=False, clip=None):
        """Writes a PNG of the window, of the whole page, or of the part `clip`: (x, y, width, height)."""
        part = {"clip": dict(zip(("x", "y", "width", "height"), clip), scale=1)} if clip else {}
        data = self.ask("Page.captureScreenshot", format="png", captureBeyondViewport=whole, **part)["data"]
        pathlib.Path(path).write_bytes(base64.b64decode(data))
