#!/usr/bin/env python3
"""Buckets as people have them work with Debian's rclone and with that of the images: a private CA, encryption with
KMS, and Azure account keys."""
import contextlib
import http.client
import http.server
import os
import pathlib
import re
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from unittest import mock

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import TEXT, check, main, manifest, wait
from lib.s3 import S3
from test_run import Run

OTHER_DIGITS = str.maketrans("0123456789abcdef", "123456789abcdef0")


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def __getattr__(self, name):
        if name.startswith("do_"):
            return self.serve
        raise AttributeError(name)

    def log_message(self, *_):
        pass


def scramble(text: str) -> str:
    return re.sub(r"\b[0-9a-f]{32}\b", lambda etag: etag[0].translate(OTHER_DIGITS), text)


class Kms(Handler):
    """Forwards to S3. As with KMS, an object's ETag has the form of an MD5 sum without being one."""

    def serve(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        has_checksum = "Content-MD5" in self.headers or "X-Amz-Sdk-Checksum-Algorithm" in self.headers
        if self.command == "PUT" and body and not has_checksum:
            self.server.unverified.append(self.path)
        with contextlib.closing(http.client.HTTPConnection(self.server.target)) as upstream:
            upstream.request(self.command, self.path, body, dict(self.headers))
            response = upstream.getresponse()
            content = response.read()
        content = re.sub(rb"<ETag>.*?</ETag>", lambda etag: scramble(etag[0].decode()).encode(), content)
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() not in ("content-length", "transfer-encoding"):
                is_objects_etag = name.lower() == "etag" and "partNumber" not in self.path
                self.send_header(name, scramble(value) if is_objects_etag else value)
        length = response.getheader("Content-Length", "0") if self.command == "HEAD" else str(len(content))
        self.send_header("Content-Length", length)
        self.end_headers()
        self.wfile.write(content)


class Azure(Handler):
    """Notes how each request is authorized, and refuses it."""

    def serve(self):
        self.server.asked.append(f"{self.path} {self.headers.get('Authorization')}")
        self.send_response_only(403)
        self.send_header("Content-Length", "0")
        self.send_header("Connection", "close")
        self.end_headers()


@contextlib.contextmanager
def serving(handler, tls=None, **attributes) -> Iterator[http.server.HTTPServer]:
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        vars(server).update(attributes)
        server.socket = tls.wrap_socket(server.socket, server_side=True) if tls else server.socket
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def path_with(rclone) -> str:
    return f"{pathlib.Path(rclone).parent}:{os.environ['PATH']}"


def test_a_private_ca_and_kms(build):
    with S3() as s3:
        subprocess.run("openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout key.pem -out ca.pem "
                       "-addext subjectAltName=IP:127.0.0.1".split(), cwd=s3.folder, check=True, capture_output=True)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(s3.folder / "ca.pem", s3.folder / "key.pem")
        # The weights are uploaded in parts, whose ETag rclone checks with this provider as with Amazon.
        settings = {"AWS_CA_BUNDLE": str(s3.folder / "ca.pem"), "RCLONE_S3_UPLOAD_CUTOFF": "64k",
                    "RCLONE_S3_PROVIDER": "Minio"}
        with serving(Kms, tls, target=s3.address, unverified=[]) as kms:
            for name, rclone in (("debian", "/usr/bin/rclone"), ("current", s3.program)):
                bucket = {"url": f"s3://runs/{name}", "endpoint": f"https://127.0.0.1:{kms.server_port}"}
                with mock.patch.dict(os.environ, settings, PATH=path_with(rclone)):
                    with Run(build, manifest(TEXT, training={"tokenBudget": 5000}, bucket=bucket)) as run:
                        run.exit(90)
                        uploaded = s3.files / name / "test/final/model.safetensors"
                        check(uploaded.read_bytes() == (run.dir / "final/model.safetensors").read_bytes(), name)
                    training = {"tokenBudget": 1000, "initialWeights": f"s3://runs/{name}/test/final"}
                    with Run(build, manifest(TEXT, training=training, bucket={**bucket, "url": ""})) as run:
                        run.exit(90)
            check(not kms.unverified, f"the service could not have noticed damage to {kms.unverified}")


def test_an_azure_account_key_is_used(build):
    """Debian's rclone knows no other identity that could override it. If this one looked for another, it would ask
    only the environment, or the mock as its proxy."""
    with S3() as s3, serving(Azure, asked=[]) as azure:
        url = f"http://127.0.0.1:{azure.server_port}"
        settings = {"RCLONE_AZUREBLOB_ACCOUNT": "test", "RCLONE_AZUREBLOB_KEY": "dGVzdC1rZXk=",
                    "RCLONE_AZUREBLOB_ENDPOINT": url, "AZURE_TOKEN_CREDENTIALS": "EnvironmentCredential",
                    "HTTP_PROXY": url, "HTTPS_PROXY": url, "NO_PROXY": "", "no_proxy": ""}
        with mock.patch.dict(os.environ, settings, PATH=path_with(s3.program)), \
                Run(build, manifest(TEXT, bucket={"url": "az://runs/team"})):
            first = wait(lambda: azure.asked[:1], 30, "a request")[0]
        check(first.startswith("/runs") and " SharedKey test:" in first, first)


def test_identities_are_defaults_only_without_credentials(build):
    """A stand-in for rclone writes down its environment."""
    rows = [("az://runs/a", {"RCLONE_AZUREBLOB_ACCOUNT": "test"}, ["AZUREBLOB"]),
            ("az://runs/a", {"RCLONE_AZUREBLOB_SAS_URL": "https://127.0.0.1:1/?sig=test"}, []),
            ("gs://runs/a", {}, ["GCS"]), ("gs://runs/a", {"RCLONE_GCS_ACCESS_TOKEN": "test"}, []),
            ("rclone://own/a", {}, [])]
    with S3() as s3:
        stand_in, seen = s3.folder / "rclone", s3.folder / "seen"
        stand_in.write_text(f"#!/bin/sh\nenv > {seen}.partial && mv {seen}.partial {seen}\nexec sleep 60\n")
        stand_in.chmod(0o755)
        for url, settings, expected in rows:
            with mock.patch.dict(os.environ, settings, PATH=path_with(stand_in)), \
                    Run(build, manifest(TEXT, bucket={"url": url})):
                found = re.findall(r"RCLONE_(GCS|AZUREBLOB)_ENV_AUTH=true", wait(seen.read_text, 30, "rclone"))
            check(found == expected, f"{url} with {settings}: env_auth for {found}")
            seen.unlink()


if __name__ == "__main__":
    main([test_a_private_ca_and_kms, test_an_azure_account_key_is_used,
          test_identities_are_defaults_only_without_credentials])
