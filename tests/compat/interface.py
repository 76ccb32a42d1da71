#!/usr/bin/python3
"""Describe a version's public interface as facts that later versions must keep.

    tests/compat/interface.py TREE BUILD > tests/compat/interface.txt

Each line of a snapshot is `SUBJECT = JSON`. A later version may add subjects, properties and list items, widen bounds,
and require less.
"""
import ast
import json
import re
import sys
import tempfile
import urllib.error
import urllib.request
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "docs" / "site"), str(ROOT / "tests" / "integration" / "lib")]
import public_api
from ensemble import TEXT, Ensemble, manifest
from stored_run import call

# Callers pass the sizes of these, except for a task, which the library allocates and passes one at a time.
GROWING_STRUCTS = ("diloco_options", "diloco_info", "diloco_memory", "diloco_shards", "diloco_state_stream",
                   "diloco_task")
PAGES = ("/", "/healthz", "/readyz", "/status", "/metrics", "/checkpoints", "/history", "/history-recent", "/runs")
ACTIONS = ("/scale?learners=2", "/checkpoint?name=kept", "/unpin?id=9.9", "/ban?learner=7")
ENDINGS = ("/stop", "/finish", "/drain")
TRANSIENT_FIELDS = re.compile(r"warning|stateFrom|refus", re.I)
SCHEMA_KEYS = ("type", "enum", "minimum", "maximum", "maxLength", "maxItems")


def without_parameter_names(code):
    return re.sub(r"\s*\b\w+(?=[,)])", "", " ".join(code.split()))


def c_facts(tree, build):
    """Prototypes of exported functions; offsets, sizes and enum values as the compiler sees them."""
    library = build / "lib" / "libdiloco.so"
    exported = re.findall(r" T (\w+)", call("nm", "-D", library))
    facts, probes = {"c library": {"soname": re.search(r"SONAME +(\S+)", call("objdump", "-p", library))[1]}}, []
    for declaration in public_api.c_api(tree)[1]:
        name, code = declaration.name, re.sub(public_api.C_COMMENT, "", declaration.code)
        if declaration.kind == "function":
            prototype = without_parameter_names(code).removeprefix("DILOCO_API ")
            facts[f"c {name}"] = {"prototype": prototype, "exported": name in exported}
        elif declaration.kind == "enum":
            probes += [(constant, "value", constant) for constant in re.findall(r"DILOCO_\w+", code)]
        else:
            if name not in GROWING_STRUCTS:
                probes.append((name, "size", f"sizeof(struct {name})"))
            for member in code[code.index("{") + 1:code.rindex("}")].split(";")[:-1]:
                callback = re.findall(r"\(\*(\w+)\)", member)
                fields = callback or re.findall(r"(\w+)(?:\[\w+\])?(?:,|$)", member)
                declared = member if callback else re.split(rf"\b{fields[0]}\b", member)[0]
                for field in set(fields) - {"reserved"}:
                    facts[f"c {name}.{field}"] = {"declared": without_parameter_names(declared)}
                    probes.append((f"{name}.{field}", "offset", f"offsetof(struct {name}, {field})"))
    with tempfile.TemporaryDirectory() as folder:
        prints = "".join(f'printf("%ld ", (long)({expression}));' for _, _, expression in probes)
        Path(folder, "probe.c").write_text(f"#include <stddef.h>\n#include <stdio.h>\nint main(void) {{ {prints} }}")
        call("cc", "-include", tree / "worker/link/diloco.h", "probe.c", "-o", "probe", cwd=Path(folder))
        for (subject, key, _), value in zip(probes, call(f"{folder}/probe").split(), strict=True):
            facts.setdefault(f"c {subject}", {})[key] = int(value)
    return facts


def signature(function):
    if public_api.is_property(function):
        return {"property": True}
    arguments = function.args
    positional = [arg.arg for arg in arguments.posonlyargs + arguments.args if arg.arg not in ("self", "cls")]
    keywords = {arg.arg: default for arg, default in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)}
    return {"positions": {name: index for index, name in enumerate(positional)},
            "keywords": [arg.arg for arg in arguments.args if arg.arg in positional] + list(keywords)
                        + ["**"] * bool(arguments.kwarg),
            "required": positional[:len(positional) - len(arguments.defaults)]
                        + [name for name, default in keywords.items() if default is None]}


def python_facts(tree):
    facts = {}
    for item in public_api.python_api(tree):
        facts[f"python {item.name}"] = {"catch as": [base for base in item.bases if base.endswith("Error")]}
        facts |= {f"python {item.name}.{name}".rstrip(".") + "()": signature(function)
                  for name, function in item.functions.items()}
    source = "\n".join(map(ast.unparse, public_api.python_modules(tree).values()))
    facts["python metrics()"] = {"keys": sorted(set(re.findall(r"'(diloco/\w+)':", source)))}
    return facts


def command_facts(tree, build):
    facts = {"environment": {"names": re.findall(r'"(DILOCO_\w+)"', (tree / "common/env.h").read_text())}}
    for command, text in public_api.commands(build / "bin").items():
        subcommand = re.split("[ -]", command)[-1]
        own = re.sub(rf"`[^`]*`|diloco (?!{subcommand})\w+ --[\w-]+", "", text)  # Drop mentions of other commands.
        flags = re.findall(r"(?<![\w-])(--[a-z][a-z-]+|-[a-z]\b)", own)
        facts[f"command {command}"] = {"flags": sorted(set(flags)) if command != "diloco" else []}
    return facts


def metric_facts(tree):
    return {f"metric {component} {metric.name}": {"kind": metric.type, "labels": metric.labels}
            for component in ("syncer", "operator") for metric in public_api.metrics(tree / component)}


def leaves(value, path=""):
    if isinstance(value, dict) and value:
        return {leaf: end for key, item in value.items() for leaf, end in leaves(item, f"{path}.{key}").items()}
    if isinstance(value, list) and value and isinstance(value[0], dict):
        return {leaf: end for item in value for leaf, end in leaves(item, f"{path}[]").items()}
    return {path: value}


def schema_facts(schema, subject):
    fact = {key: schema[key] for key in SCHEMA_KEYS if key in schema}
    if schema.get("x-kubernetes-int-or-string"):
        fact["type"] = ["integer", "string"]
    elif isinstance(fact.get("type"), str):
        fact["type"] = [fact["type"]]
    if "properties" in schema:
        fact["required"] = schema.get("required", [])
    facts = {subject: fact}
    for name, inner in (schema.get("properties", {}) | schema.get("definitions", {})).items():
        facts |= schema_facts(inner, f"{subject}.{name}")
    return facts | (schema_facts(schema["items"], f"{subject}[]") if "items" in schema else {})


def kubernetes_facts(tree):
    crd = yaml.safe_load((tree / "crds/decoupleddilocojobs.yaml").read_text())["spec"]
    facts = {"crd": {"group": crd["group"], **crd["names"]}}
    for version in crd["versions"]:
        facts |= schema_facts(version["schema"]["openAPIV3Schema"], f"crd {version['name']}")
        facts[f"crd {version['name']}"] |= {"served": version["served"], **version["subresources"]}
    chart = tree / "helm" / "diloco"
    facts |= schema_facts(json.loads((chart / "values.schema.json").read_text()), "helm values")
    for subject, default in leaves(yaml.safe_load((chart / "values.yaml").read_text()), "helm values").items():
        facts.setdefault(subject, {})["default"] = default
    return facts


def status_code(address, method, path, token=None):
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    request = urllib.request.Request(f"http://{address}{path}", method=method, headers=headers)
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            return answer.status
    except urllib.error.HTTPError as error:
        return error.code


def route_facts(build):
    """What a real syncer answers while a learner trains."""
    def codes(ensemble, method, path):
        return {"anonymous": status_code(ensemble.addresses[0], method, path),
                "with token": status_code(ensemble.addresses[0], method, path, ensemble.token)}

    job, facts = manifest(TEXT, training={"tokenBudget": 10**9}, learners={"replicas": 1}), {}
    with Ensemble(build, job) as ensemble:
        ensemble.start_syncer(extra=("--health-listen", "127.0.0.1:0"))
        health = re.search(r"health\S*=(\S+:\d+)", ensemble.log("syncer-0"))[1]
        ensemble.start_learner(0, extra=("--step-seconds", "0.01"))
        ensemble.wait(lambda: ensemble.status()["round"] >= 8, 60, "eight rounds")
        ensemble.wait(lambda: ensemble.metrics()["diloco_rounds_merged_total"] >= 8, 60, "current metrics")
        for path in PAGES:
            facts[f"route GET {path}"] = codes(ensemble, "GET", path)
            if status_code(health, "GET", path) == 200:
                facts[f"route GET {path}"]["on the health port"] = True
        facts["route GET /status"]["fields"] = sorted(
            field for field in leaves(ensemble.status()) if not TRANSIENT_FIELDS.search(field))
        facts["route GET /metrics"]["families"] = sorted(re.findall(r"# TYPE (\w+)", ensemble.get("/metrics")))
        facts |= {f"route POST {path}": codes(ensemble, "POST", path) for path in ACTIONS}
    for path in ENDINGS:
        with Ensemble(build, job, text=False) as ensemble:
            ensemble.start_syncer()
            facts[f"route POST {path}"] = codes(ensemble, "POST", path)
            facts[f"route POST {path}"]["exit code"] = ensemble.wait_exit("syncer-0", 30, code=None)
    return facts


def describe(tree, build):
    return (c_facts(tree, build) | python_facts(tree) | command_facts(tree, build) | metric_facts(tree)
            | kubernetes_facts(tree) | route_facts(build))


def load(snapshot):
    lines = (line.split(" = ", 1) for line in snapshot.read_text().splitlines())
    return {subject: json.loads(fact) for subject, fact in lines}


def breaks(old, new, path=""):
    """Yield a line for everything in `old` that `new` does not keep."""
    for key, before in old.items():
        where, after = f"{path}{key}", new.get(key)
        if key not in new:
            if key not in SCHEMA_KEYS:  # A constraint may be dropped.
                yield f"{where} is gone"
        elif isinstance(before, dict) and isinstance(after, dict):
            yield from breaks(before, after, f"{where}: ")
        elif key == "required":
            yield from (f"{where} now includes {item}" for item in after if item not in before)
        elif isinstance(before, list) and isinstance(after, list):
            yield from (f"{where} lost {item}" for item in before if item not in after)
        elif after > before if key == "minimum" else after < before if key in SCHEMA_KEYS else after != before:
            yield f"{where} changed from {before} to {after}"


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    for line in sorted(describe(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()).items()):
        print(f"{line[0]} = {json.dumps(line[1])}")
