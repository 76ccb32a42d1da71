"""Extract the public interface from a source tree and its programs.

The reference pages (reference.py) and the compatibility test (tests/compat/interface.py) share this module. It parses
the Python package instead of importing it, so it needs no PyTorch.
"""
import ast
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

C_COMMENT = r"/\*(?:[^*]|\*(?!/))*\*/"
C_STRING = r'"(?:[^"\\]|\\.)*"'
# Methods that only the frameworks or the package itself call.
HOOKS = re.compile(r"\w+Callback\.(?!__init__).*|Sampler\.(identity|begin|trained|fill)")


@dataclass
class PythonObject:
    """An exported class or function. The key "" of `functions` is the constructor, or the function itself."""

    name: str
    doc: str
    bases: list[str]
    functions: dict[str, ast.FunctionDef]


@dataclass
class Declaration:
    """A function, struct or enum of diloco.h, with the comment above it."""

    kind: str
    name: str
    doc: str
    code: str


@dataclass
class Metric:
    """A Prometheus metric family."""

    name: str
    type: str
    labels: list[str]
    help: str


def python_modules(root: Path) -> dict[str, ast.Module]:
    """Parse the package; public modules come last."""
    package = root / "worker/python/diloco"
    return {path.relative_to(package).with_suffix("").as_posix(): ast.parse(path.read_text(encoding="utf-8"))
            for path in sorted(package.rglob("*.py"))}


def _exported_names(init: ast.Module) -> list[str]:
    names: set[str] = set()
    for node in ast.walk(init):
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) in ("__all__", "_LATER"):
            names.update(ast.literal_eval(node.value))
        elif isinstance(node, ast.ImportFrom) and node.level and node.module:
            names.update(alias.asname or alias.name for alias in node.names)
    return sorted(name for name in names if not name.startswith("_"))


def python_api(root: Path) -> Iterator[PythonObject]:
    """Yield what the package exports, with the methods that classes inherit inside the package."""
    modules = python_modules(root)
    nodes = {node.name: node for module in modules.values() for node in module.body
             if isinstance(node, (ast.ClassDef, ast.FunctionDef))}
    for name in _exported_names(modules["__init__"]):
        node = nodes[name]
        if isinstance(node, ast.FunctionDef):
            yield PythonObject(name, "", [], {"": node})
            continue
        found = PythonObject(name, ast.get_docstring(node) or "", [], {})
        lineage = [node]
        for ancestor in lineage:
            bases = [ast.unparse(base) for base in ancestor.bases]
            found.bases += bases
            lineage += [parent for parent in map(nodes.get, bases) if isinstance(parent, ast.ClassDef)]
            for method in ancestor.body:
                if isinstance(method, ast.FunctionDef) and not HOOKS.fullmatch(f"{name}.{method.name}"):
                    key = "" if method.name == "__init__" else method.name
                    if not key.startswith("_") or key.endswith("__"):
                        found.functions.setdefault(key, method)
        yield found


def is_property(function: ast.FunctionDef) -> bool:
    """Tell whether a method is read as an attribute."""
    return any(ast.unparse(decorator).endswith("property") for decorator in function.decorator_list)


def _comment_text(comment: str) -> str:
    return re.sub(r"^ \* ?", "", comment.strip()[2:-2], flags=re.M).strip()


def c_api(root: Path) -> tuple[str, list[Declaration]]:
    """Return the introduction and the declarations of diloco.h."""
    header = (root / "worker/link/diloco.h").read_text(encoding="utf-8")
    function = r"DILOCO_API [^;(]*?(?P<function>diloco_\w+)\([^;]*;"
    compound = rf"(?P<kind>struct|enum)\s+(?P<type>diloco_\w+) \{{(?:{C_COMMENT}|[^}}/])*\}};[^\n]*"
    matches = re.finditer(rf"^(?P<doc>{C_COMMENT}\n)?(?P<code>{function}|{compound})", header, re.M)
    return _comment_text(header[:header.index("*/") + 2]), [
        Declaration(match["kind"] or "function", match["function"] or match["type"], _comment_text(match["doc"] or ""),
                    match["code"]) for match in matches]


def commands(programs: Path) -> dict[str, str]:
    """Return the --help text of every program and of every subcommand of `diloco`."""
    def help_text(command: str) -> str:
        program, *words = command.split()
        done = subprocess.run([str(programs / program), *words, "--help"], stdin=subprocess.DEVNULL,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60, check=False)
        return done.stdout.strip()

    subcommands = re.findall(r"^ +(diloco [a-z]+)", help_text("diloco"), re.M)
    others = sorted(path.name for path in programs.glob("diloco-*"))
    return {command: help_text(command) for command in dict.fromkeys(["diloco", *subcommands, *others])}


def _labels(code: str) -> list[str]:
    labels = []
    for arguments in re.findall(r"dl_metrics_(?:value|histogram)\((.*?)\);", code, re.S):
        flat, nested = arguments, 1
        while nested:
            flat, nested = re.subn(r"\([^()]*\)", "", flat)
        labels += [word.strip().strip('"') for word in flat.split(",")[2::2] if '"' in word]
    return list(dict.fromkeys(labels))


def _joined(literals: str) -> str:
    return "".join(ast.literal_eval(part) for part in re.findall(C_STRING, literals))


def _status_metrics(root: Path) -> list[Metric]:
    table = (root / "common/status/fields.c").read_text(encoding="utf-8")
    rows = re.findall(rf'(LEARNER_)?METRIC(?:\("(\w+)",|_BY\("(\w+)", "(\w+)",)\s*((?:{C_STRING}\s*)+)', table)
    return [Metric(name or labelled, "counter" if (name or labelled).endswith("_total") else "gauge",
                   ["learner", "pool", "site"] if learner else [label] * bool(label), _joined(text))
            for learner, name, labelled, label, text, *_ in rows]


def metrics(component: Path) -> list[Metric]:
    """Return the metrics that the C sources below a folder define, including those that appear only at times."""
    kinds = "counter|gauge|histogram"
    definition = re.compile(rf'(?:(?P<helper>{kinds})\(\s*\w+,|dl_metrics_family\(\s*\w+,|(?P<row>\{{))\s*'
                            rf'"(?P<name>[a-z]+_[a-z0-9_]+)",\s*(?:"(?P<type>{kinds})",\s*)?(?P<help>(?:{C_STRING}\s*)+)')
    found = _status_metrics(component.parent) if component.name == "syncer" else []
    for path in component.rglob("*.c"):
        source = path.read_text(encoding="utf-8")
        for match in definition.finditer(source if "dl_metrics_family" in source else ""):
            # The samples follow the family's call. For a row of a table, that is the next call.
            families = source[match.end():].split("dl_metrics_family")
            samples = "" if match["helper"] else families[1 if match["row"] else 0].split("\n}\n")[0]
            kind = match["helper"] or match["type"] or re.findall(kinds, samples)[0]
            found.append(Metric(match["name"], kind, _labels(samples), _joined(match["help"])))
    return sorted(found, key=lambda metric: metric.name)
