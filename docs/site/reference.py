#!/usr/bin/env python3
"""Generate the reference pages for the Python API, C API, commands and metrics: reference.py PROGRAMS FOLDER."""
import ast
import html
import re
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import public_api

ROOT = Path(__file__).resolve().parents[2]
ERRORS = ("Error", "JobAbsent", "JobFailed", "Refused")


def fenced(code: str, language: str = "text") -> str:
    """Return a Markdown code block."""
    return f"```{language}\n{code}\n```"


def escaped(text: str) -> str:
    """Escape the characters that Markdown would interpret, except in code spans."""
    parts = re.split(r"(`[^`]*`)", text)
    parts[::2] = [re.sub(r"([*|\[\]])", r"\\\1", html.escape(part, quote=False)) for part in parts[::2]]
    return "".join(parts)


def paragraphs(doc: str) -> Iterator[str]:
    """Convert a docstring or comment. Examples and aligned lists of arguments keep their layout."""
    for paragraph in filter(None, doc.split("\n\n")):
        yield fenced(textwrap.dedent(paragraph)) if "  " in paragraph else escaped(paragraph)


def python_function(name: str, function: ast.FunctionDef) -> Iterator[str]:
    """Yield a function's signature and documentation."""
    arguments = re.sub(r"^(self|cls)\b(, )?", "", ast.unparse(function.args))
    signature = name if public_api.is_property(function) else f"{name}({arguments})"
    if function.returns is not None and function.name != "__init__":
        signature += f" -> {ast.unparse(function.returns)}"
    yield fenced(textwrap.fill(signature, 88, subsequent_indent="    "), "python")
    yield from paragraphs(ast.get_docstring(function) or "")


def python_page() -> Iterator[str]:
    """Yield the blocks of the Python reference."""
    yield "# Python API"
    yield "Generated from the package `diloco`. The [PyTorch guide](../pytorch.md) shows how to use it."
    for item in sorted(public_api.python_api(ROOT), key=lambda one: (one.name != "Learner", one.name in ERRORS)):
        yield f"## {item.name}"
        if "" in item.functions:
            yield from python_function(f"diloco.{item.name}", item.functions[""])
        elif item.bases:
            yield f"Subclass of `{item.bases[0]}`."
        yield from paragraphs(item.doc)
        for name, function in item.functions.items():
            if name and not name.startswith("_") and item.name != "Stream":  # Only a Learner calls its methods.
                yield f"### {item.name}.{name}"
                yield from python_function(name, function)


def c_page() -> Iterator[str]:
    """Yield the blocks of the C reference."""
    introduction, declarations = public_api.c_api(ROOT)
    yield "# C API"
    yield "Generated from `diloco.h`. Link with `-ldiloco`."
    yield from paragraphs(introduction)
    for kind in ("function", "struct", "enum"):
        yield f"## {kind.capitalize()}s"
        for declaration in declarations:
            if declaration.kind == kind:
                yield f"### {declaration.name}"
                yield fenced(declaration.code, "c")
                yield from paragraphs(declaration.doc)


def commands_page(programs: Path) -> Iterator[str]:
    """Yield the blocks of the command reference."""
    yield "# Commands"
    yield "Generated from each command's `--help`."
    for command, text in public_api.commands(programs).items():
        yield f"## {command}"
        yield fenced(text)


def metrics_page() -> Iterator[str]:
    """Yield the blocks of the metrics reference."""
    yield "# Metrics"
    yield "Generated from the sources. Each syncer and the operator serve these at `/metrics` in Prometheus format."
    for component in ("syncer", "operator"):
        yield f"## {component.capitalize()}"
        rows = [f"| `{metric.name}` | {metric.type} | {', '.join(metric.labels)} | {escaped(metric.help)} |"
                for metric in public_api.metrics(ROOT / component)]
        yield "\n".join(["| Name | Type | Labels | Description |", "| --- | --- | --- | --- |", *rows])


def main() -> None:
    """Write the four pages."""
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    programs, folder = Path(sys.argv[1]), Path(sys.argv[2])
    folder.mkdir(parents=True, exist_ok=True)
    pages = {"python": python_page(), "c": c_page(), "commands": commands_page(programs), "metrics": metrics_page()}
    for name, blocks in pages.items():
        (folder / f"{name}.md").write_text("\n\n".join(blocks) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main()
