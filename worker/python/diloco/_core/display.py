"""Tells whether a call of len(loader) only shows the length to the user, so that the script cannot depend on it."""
from __future__ import annotations

import ast
import functools
import inspect
import linecache

_BARS = ("tqdm", "rich")
_TAKE_A_TOTAL = ("tqdm", "track", "add_task")  # Functions of those packages.
_PRINT = ("print", "info", "debug")


def is_displayed() -> bool:
    """Call from a `__len__`. Return whether a progress bar asks, or the script hands the result straight to one or
    prints it. Wrappers that pass the question on are looked through."""
    frame = inspect.currentframe()
    while frame is not None:
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if package != "diloco" and frame.f_code.co_name != "__len__":
            return package in _BARS or frame.f_lineno in _displaying_lines(frame.f_code.co_filename)
        frame = frame.f_back
    return False


@functools.lru_cache(maxsize=64)
def _displaying_lines(path: str) -> frozenset[int]:
    """Return the lines that call len(), and only display its results. A file without source has none."""
    try:
        nodes = list(ast.walk(ast.parse("".join(linecache.getlines(path)))))
    except (SyntaxError, ValueError, RecursionError):
        return frozenset()
    shown = {value for node in nodes for value in _shown_by(node)}
    calls = [node for node in nodes if isinstance(node, ast.Call) and _name(node) in ("len", "__len__")]
    return frozenset({call.lineno for call in calls} - {call.lineno for call in calls if call not in shown})


def _shown_by(node: ast.AST) -> list[ast.expr]:
    if isinstance(node, ast.Call) and _name(node) in _TAKE_A_TOTAL:
        return [keyword.value for keyword in node.keywords if keyword.arg == "total"]
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) and _name(node.value) in _PRINT:
        fields = [part.value for text in node.value.args if isinstance(text, ast.JoinedStr)
                  for part in text.values if isinstance(part, ast.FormattedValue)]
        return [*node.value.args, *fields]
    return []


def _name(call: ast.Call) -> str:
    return str(getattr(call.func, "id", None) or getattr(call.func, "attr", ""))
