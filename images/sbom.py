"""The software bill of materials of an image: which Debian packages its files come from, with their versions.

CycloneDX 1.5 in JSON, as `trivy sbom FILE` and `grype sbom:FILE` read it. Equal inputs give equal bytes, so it names no
time. Files that no package owns are listed by themselves, with their hash. Standard library only."""
import hashlib
import os
import pathlib
import subprocess
import urllib.parse

MADE_BY = {"/etc/ssl/certs/ca-certificates.crt": "ca-certificates"}  # Files that a package makes when it is installed.
COMPILED_IN = ["/usr/share/llhttp/llhttp.c"]  # Sources of a package that are part of our programs.


def ask(*command):
    """What dpkg-query knows, line by line; it passes over the rest. A machine without it knows nothing."""
    try:
        return subprocess.run(["dpkg-query", *command], capture_output=True, text=True, check=False).stdout.splitlines()
    except FileNotFoundError:
        return []


def distribution():
    lines = pathlib.Path("/etc/os-release").read_text(encoding="utf-8").replace('"', "").splitlines()
    values = dict(line.split("=", 1) for line in lines if "=" in line)
    return f"{values.get('ID', 'linux')}-{values.get('VERSION_ID', '')}".rstrip("-")


def owners(paths):
    """{path: package}. A package may know a file by another name: behind links, or without /usr."""
    names = {path: {known for name in (path, os.path.realpath(path)) for known in (name, name.removeprefix("/usr"), "/usr" + name)}
             for path in paths}
    found = {}
    for line in ask("-S", *sorted(set().union(*names.values()))):
        packages, _, path = line.partition(": ")
        found[path] = packages.split(",")[0]
    out = {path: next((found[name] for name in sorted(known) if name in found), MADE_BY.get(path)) for path, known in names.items()}
    return {path: package for path, package in out.items() if package}


def describe(packages):
    """The components of Debian packages, given as {name: files}."""
    form = "\t".join(["${binary:Package}", "${Version}", "${Architecture}", "${source:Package}", "${source:Version}"]) + "\n"
    for line in ask("-W", f"-f={form}", *sorted(packages)) if packages else ():
        name, version, architecture, source, source_version = line.split("\t")
        short = name.split(":")[0]
        files = packages.get(name) or packages.get(short) or []
        purl = f"pkg:deb/debian/{short}@{urllib.parse.quote(version, safe='~')}?arch={architecture}&distro={distribution()}"
        yield {"type": "library", "bom-ref": purl, "name": short, "version": version, "purl": purl,
               "properties": [{"name": "debian:source", "value": f"{source} {source_version}"},
                              *({"name": "file", "value": path} for path in sorted(files))]}


def rclone(source: str, path: str) -> dict[str, object]:
    """Return the component of the rclone at `source`, which the image has at `path`."""
    version = subprocess.check_output([source, "version"], text=True).split()[1].removesuffix("-DEV")
    purl = f"pkg:golang/github.com/rclone/rclone@{version}"
    return {"type": "application", "bom-ref": purl, "name": "rclone", "version": version, "purl": purl,
            "properties": [{"name": "file", "value": path}]}


def make(program, version, paths, more=()):
    """`program`: the path of our own program; `paths`: the files of the image that others have made, except those of
    the components `more`."""
    def digest(path):
        return [{"alg": "SHA-256", "content": hashlib.sha256(pathlib.Path(path).read_bytes()).hexdigest()}]

    owned, packages = owners(paths), {}
    for path, package in owned.items():
        packages.setdefault(package, []).append(path)
    for package in owners(COMPILED_IN).values():
        packages.setdefault(package, [])
    others = [{"type": "file", "bom-ref": path, "name": path, "hashes": digest(path)} for path in sorted(set(paths) - set(owned))]
    components = [*describe(packages), *others, *more]
    name = pathlib.Path(program).name
    return {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1,
            "metadata": {"component": {"type": "application", "bom-ref": name, "name": name, "version": version, "hashes": digest(program)}},
            "components": components,
            "dependencies": [{"ref": name, "dependsOn": [component["bom-ref"] for component in components]}]}
