#!/usr/bin/env python3
"""Checks the imports of the Python package: python_layers.py ROOT. They follow LAYERS and form no cycle, and `_core`
imports only the standard library. Private names of outside libraries appear only in ADAPTERS."""
import ast
import graphlib
import pathlib
import re
import sys

# From the bottom up. A module may import from its own layer and from those before it.
LAYERS = [
    "_core",
    "_libraries",
    "_runtime chance shards ranks holdings optimizer tracker",
    "_jax jax",
    "_data data",
    "_optim",
    "_model parameters",
    "_exchange",
    "_state",
    "member _diagnostics learner evaluator",
    "_trainers huggingface lightning torchtitan axolotl llamafactory to_dcp _selftest __init__",
]
LEVELS = {name: level for level, names in enumerate(LAYERS) for name in names.split()}
ADAPTERS = ("_libraries.", "_optim.deepspeed")
STANDARD = {"_asdict", "_replace", "_fields", "_exit", "_register_atexit", "_target", "_start_method",
            "_preload_modules"}


def defined_names(tree):
    for node in ast.walk(tree):
        if isinstance(node, (ast.FunctionDef, ast.ClassDef)):
            yield node.name
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            yield node.id
        elif isinstance(node, ast.Attribute) and getattr(node.value, "id", "") == "self":
            yield node.attr


def private_names(tree):
    """Yields the line and the name of each private attribute, keyword and absolute import."""
    for node in ast.walk(tree):
        text = ""
        if isinstance(node, ast.Attribute):
            text = node.attr
        elif isinstance(node, ast.keyword):
            text = node.arg or ""
        elif isinstance(node, (ast.Import, ast.ImportFrom)) and not getattr(node, "level", 0):
            text = " ".join([getattr(node, "module", ""), *(alias.name for alias in node.names)])
        elif isinstance(node, ast.Call) and getattr(node.func, "id", "") in ("getattr", "hasattr", "setattr"):
            text = "".join(map(ast.unparse, node.args[1:2]))
        yield from ((node.lineno, name) for name in re.findall(r"\b_[A-Za-z]\w*", text))


def imports(module, tree, modules):
    """Yields the line and the target of each import. Targets inside the package begin with a dot."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            base = ["diloco", *module.split(".")[:-node.level]] if node.level else []
            names = [".".join([*base, *filter(None, [node.module]), alias.name]) for alias in node.names]
        else:
            continue
        for top, *rest in (name.split(".") for name in names):
            candidates = (".".join(parts) for parts in (rest, [*rest, "__init__"], rest[:-1], [*rest[:-1], "__init__"]))
            found = next((name for name in candidates if name in modules), "__init__")
            yield node.lineno, "." + found if top == "diloco" else top


def main():
    package = pathlib.Path(sys.argv[1], "worker/python/diloco")
    modules = {".".join(path.relative_to(package).with_suffix("").parts): path for path in package.rglob("*.py")}
    graph, faults = {}, [] if modules else ["python layers: found no module at all; wrong folder?"]
    trees = {module: ast.parse(path.read_bytes()) for module, path in modules.items()}
    own = STANDARD.union(*map(defined_names, trees.values()))
    for module, path in sorted(modules.items()):
        top = module.partition(".")[0]
        if top not in LEVELS:
            faults.append(f"{path}: add {top} to LAYERS")
            continue
        faults += [f"{path}:{line}: move the use of {name} to its library's module in _libraries"
                   for line, name in private_names(trees[module])
                   if name not in own and not module.startswith(ADAPTERS)]
        for line, target in imports(module, trees[module], modules):
            if target.startswith("."):
                graph.setdefault(module, set()).add(target[1:])
                is_allowed = LEVELS.get(target.split(".")[1], 0) <= LEVELS[top]
            else:
                is_allowed = LEVELS[top] > 0 or target in sys.stdlib_module_names
            if not is_allowed:
                faults.append(f"{path}:{line}: {top} may not import {target}")
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        faults.append(f"python layers: a cycle of imports: {', '.join(error.args[1])}")
    print(*faults, f"python layers: {len(modules)} modules, {len(faults)} faults", sep="\n")
    return 1 if faults else 0


sys.exit(main())
