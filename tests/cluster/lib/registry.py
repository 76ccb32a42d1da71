"""A real image registry on the test network, with TLS and a login: Debian's docker-registry."""

import base64
import contextlib
import json
import secrets
import ssl
import subprocess
import tempfile
import urllib.error
import urllib.request
from pathlib import Path
from types import SimpleNamespace

from lib import cluster, kube, nodes
from lib.settings import HOST_IP, STATE

PKI = STATE / "pki"
# For Debian's Python, because newer ones lack this module.
BCRYPT = "import crypt; print(crypt.crypt(input(), crypt.mksalt(crypt.METHOD_BLOWFISH, rounds=16)))"


def asks_for_login(host):
    try:
        urllib.request.urlopen(
            f"https://{host}/v2/", timeout=5, context=ssl.create_default_context(cafile=PKI / "ca.crt")
        )
    except urllib.error.HTTPError as error:
        return error.code == 401
    except OSError:
        pass
    return False


@contextlib.contextmanager
def running():
    """Yields its `host`, the `environment` of a user who has logged in, and a `pull_secret` named "login"."""
    host, password = f"{HOST_IP}:{cluster.free_port(HOST_IP)}", secrets.token_hex(16)
    with tempfile.TemporaryDirectory(prefix="diloco-registry-") as name:
        folder = Path(name)
        hashed = kube.run("/usr/bin/python3", "-c", BCRYPT, text=password).stdout.strip()
        (folder / "htpasswd").write_text(f"user:{hashed}\n")
        (folder / "config.yml").write_text(
            json.dumps(
                {
                    "version": "0.1",
                    "log": {"level": "error", "accesslog": {"disabled": True}},
                    "storage": {"filesystem": {"rootdirectory": str(folder / "data")}},
                    "auth": {"htpasswd": {"realm": "test", "path": str(folder / "htpasswd")}},
                    "http": {
                        "addr": host,
                        "tls": {"certificate": str(PKI / "apiserver.crt"), "key": str(PKI / "apiserver.key")},
                    },
                }
            )
        )
        login = json.dumps({"auths": {host: {"auth": base64.b64encode(f"user:{password}".encode()).decode()}}})
        (folder / "auth.json").write_text(login)
        nodes.trust_registry(host, PKI / "ca.crt")
        command, log = ["docker-registry", "serve", folder / "config.yml"], folder / "log"
        with log.open("w") as output, subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=output) as process:
            try:
                kube.wait("the registry asks for a login", 30, lambda: process.poll() or asks_for_login(host))
                kube.check(process.poll() is None, f"the registry ended: {log.read_text()}")
                yield SimpleNamespace(
                    host=host,
                    environment={"REGISTRY_AUTH_FILE": str(folder / "auth.json"), "SSL_CERT_FILE": str(PKI / "ca.crt")},
                    pull_secret={
                        "apiVersion": "v1",
                        "kind": "Secret",
                        "metadata": {"name": "login"},
                        "type": "kubernetes.io/dockerconfigjson",
                        "stringData": {".dockerconfigjson": login},
                    },
                )
            finally:
                process.terminate()
