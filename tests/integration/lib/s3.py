"""A real S3 server on loopback (`rclone serve s3`) whose objects are plain files that a test can inspect."""

import os
import pathlib
import re
import subprocess
import tempfile
from unittest import mock

from .ensemble import wait

ROOT = pathlib.Path(__file__).resolve().parents[3]
KEY, SECRET = "test-key", "test-secret"


class S3:
    """Serves the bucket `runs`. Within the `with` block, child processes get its keys and no other credentials."""

    def __enter__(self) -> "S3":
        self.program = subprocess.check_output([ROOT / "release/images" / "rclone.sh"], text=True).strip()
        self.temporary = tempfile.TemporaryDirectory(prefix="diloco-s3-")
        self.folder = pathlib.Path(self.temporary.name)
        self.files = self.folder / "data" / "runs"
        self.files.mkdir(parents=True)
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "RCLONE_"))}
        environment.update(
            AWS_ACCESS_KEY_ID=KEY,
            AWS_SECRET_ACCESS_KEY=SECRET,
            AWS_EC2_METADATA_DISABLED="true",
            DILOCO_BUCKET_LEASE_SECONDS="9",
            RCLONE_CONFIG=os.devnull,
            RCLONE_TRANSFERS="1",  # This server can deadlock on concurrent deletions in one folder.
            RCLONE_CHECKERS="1",
        )
        self.environment = mock.patch.dict(os.environ, environment, clear=True)
        self.environment.start()
        self.address = "127.0.0.1:0"
        self.start()
        return self

    def __exit__(self, *error: object) -> None:
        self.stop()
        self.environment.stop()
        self.temporary.cleanup()

    def start(self) -> None:
        """Start the server, on the same port as before."""
        log = self.folder / "server.log"
        options = [f"--addr={self.address}", f"--auth-key={KEY},{SECRET}"]
        with log.open("wb") as out:
            self.process = subprocess.Popen([self.program, "serve", "s3", *options, self.files.parent], stderr=out)
        self.address = wait(lambda: re.search(r"http://([\d.:]+)", log.read_text()), 30, "the S3 server")[1]

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()

    def spec(self, **more: object) -> dict[str, object]:
        """Return a job's `spec.bucket`."""
        return {"url": "s3://runs/team a/", "endpoint": f"http://{self.address}", **more}

    def complete(self, shards: int) -> list[pathlib.Path]:
        """Return the folders of the complete checkpoints of the job `test`, oldest first."""
        folders = self.files.glob("team a/test/checkpoints/*")
        found = [folder for folder in folders if len(list(folder.glob("*.done"))) == shards]
        return sorted(found, key=lambda folder: [int(part) for part in folder.name.split(".")])
