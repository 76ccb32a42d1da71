"""Reads and writes the files that a syncer keeps for its job (common/artifacts.h).

diloco-agent embeds this module, so it may not import the rest of the package."""
from __future__ import annotations

import hashlib
import http.client
import os
import random
import secrets
import ssl
import time
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO, NamedTuple

CHUNK_BYTES = 4 << 20
INDEX_BYTES_MAX = 64 << 20
PATIENCE_SECONDS = 60.0
PAUSE_SECONDS_MAX = 2.0
BUSY, BUSY_SECONDS = "the syncer is busy with other files", 900.0  # So long, that answer does not use up the patience.
SLOW_DISK = 6  # A syncer that has answered the handshake gets this many times the patience for a response.


class RefusedError(OSError):
    """Repeating the request will not help."""


class UnsupportedError(OSError):
    """The syncer keeps no files."""


class Stored(NamedTuple):
    version: int
    size: int


def _element(der: bytes, at: int) -> tuple[int, int]:
    """Return where the content of a DER element begins and ends."""
    digits = der[at + 1] - 0x80 if der[at + 1] > 0x80 else 0
    begin = at + 2 + digits
    return begin, begin + (int.from_bytes(der[at + 2:begin], "big") if digits else der[at + 1])


def _fingerprint(certificate: bytes) -> str:
    """Hash a certificate's public key, as common/auth/server_key.h does."""
    at = _element(certificate, _element(certificate, 0)[0])[0]
    for _ in range(6 if certificate[at] == 0xA0 else 5):  # Version, serial, algorithm, issuer, validity, subject.
        if certificate[at + 1] == 0x80:  # OpenSSL accepts indefinite lengths, which could hide a second key.
            return ""
        at = _element(certificate, at)[1]
    return hashlib.sha256(certificate[at:_element(certificate, at)[1]]).hexdigest()


def shard_count() -> int:
    return len(os.environ["DILOCO_ENDPOINTS"].split(","))


class Client:
    """One connection to one shard. A request is repeated for `patience` seconds, and then raises OSError."""

    def __init__(self, shard: int = 0, patience: float = PATIENCE_SECONDS) -> None:
        self.patience = patience
        self._url = urllib.parse.urlsplit(os.environ["DILOCO_ENDPOINTS"].split(",")[shard])
        self._token = Path(os.environ["DILOCO_TOKEN_FILE"]).read_text().strip()
        self._connection: http.client.HTTPConnection | None = None

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection = None

    def _connect(self) -> http.client.HTTPConnection:
        connection = self._connection = http.client.HTTPConnection(self._url.netloc, timeout=self.patience)
        connection.auto_open = 0  # It must never reconnect without the check below.
        connection.connect()
        if self._url.scheme == "wss":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # The token names the syncers' key.
            connection.sock = secured = context.wrap_socket(connection.sock)
            certificate = secured.getpeercert(binary_form=True)
            if not certificate or [_fingerprint(certificate)] != self._token.split(".")[-2:-1]:
                raise OSError("it is not a syncer of this job")
        connection.sock.settimeout(min(SLOW_DISK * self.patience, PATIENCE_SECONDS))
        return connection

    def call(self, verb: str, name: str = "", body: bytes = b"", **numbers: int | str) -> bytes:
        return self.request(verb, name, body, numbers)

    def request(self, verb: str, name: str, body: bytes | memoryview, numbers: dict[str, int | str],
                await_turn: Callable[[], None] | None = None) -> bytes:
        """The body's last byte, without which the syncer does nothing, is sent once `await_turn` has returned."""
        query = urllib.parse.urlencode({"name": os.fsencode(name).hex(), **numbers})
        began = time.monotonic()
        deadline, pause = began + self.patience, 0.01
        while True:
            try:
                connection = self._connection or self._connect()
                connection.request("POST", f"/artifacts/{verb}?{query}", body[:-1] if await_turn else body,
                                   {"Authorization": f"Bearer {self._token}", "Content-Length": str(len(body))})
                if await_turn:
                    await_turn()
                    deadline, await_turn = time.monotonic() + self.patience, None
                    connection.send(body[-1:])
                response = connection.getresponse()
                if response.length is None or response.length > (INDEX_BYTES_MAX if verb == "index" else CHUNK_BYTES):
                    raise http.client.HTTPException("the response has no valid length")
                status, data = response.status, response.read()
            except (OSError, http.client.HTTPException) as error:
                self.close()
                status, data = 503, f"{self._url.netloc}: {error}".encode()
            if status == 200:
                return data
            text = data.decode(errors="replace").strip()
            if status == 404:
                raise UnsupportedError("the job's syncers store no files: restart them with version 0.8.0 or later")
            if status == 410:
                raise FileNotFoundError(text)
            if status < 500:
                raise RefusedError(text)
            if text == BUSY and time.monotonic() - began < BUSY_SECONDS:
                deadline = time.monotonic() + pause + self.patience
            if time.monotonic() + pause >= deadline:
                raise (RefusedError if status == 500 else OSError)(text)  # Its volume fails on this file.
            time.sleep(pause * random.SystemRandom().uniform(0.5, 1))  # The script's generator is left alone.
            pause = min(2 * pause, PAUSE_SECONDS_MAX)

    def list(self, area: str) -> dict[str, Stored]:
        rows = (line.split(b" ", 2) for line in self.call("list", area).splitlines())
        return {os.fsdecode(name): Stored(int(version), int(size)) for version, size, name in rows}

    def read(self, name: str, stored: Stored) -> Iterator[bytes]:
        """Raises FileNotFoundError if the file is replaced meanwhile."""
        for offset in range(0, stored.size, CHUNK_BYTES):
            yield self.call("read", name, version=stored.version, offset=offset)

    def write(self, name: str, file: BinaryIO, size: int, version: int = 0) -> int:
        """Store `size` bytes in place of `version`, and return the new one. Raises EOFError if the file is shorter."""
        upload, answer = secrets.randbits(63), b""
        for offset in range(0, max(size, 1), CHUNK_BYTES):
            count = min(CHUNK_BYTES, size - offset)
            if len(chunk := file.read(count)) < count:
                raise EOFError(name)
            answer = self.call("write", name, chunk, upload=upload, offset=offset, size=size, version=version)
        return int(answer)

    def remove(self, name: str, version: int) -> None:
        self.call("remove", name, version=version)
