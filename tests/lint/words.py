#!/usr/bin/env python3
"""Words that stop a reader, as far as a program can tell: words.py ROOT [FOLDER...]

Every source file opens with a comment that says what it is for. No comment, no test's name and no document names a
requirement by its number in a list that the reader does not have. Lines with comments end by column 120. No comment
begins with "Of" or "Whose", which leaves out who is meant.

Without FOLDER it looks at all. Fails when it looked at nothing."""
import io
import pathlib
import re
import sys
import tokenize

# The folders that are looked at.
FOLDERS = ("cli", "common", "crds", "docs", "helm", "operator", "release/images", "sim", "syncer", "tests", "worker")
COLUMNS = 120
OPENING_WORDS = 5  # A shorter comment only repeats the file's name.
C_FILES = (".c", ".h", ".inc", ".go")
SOURCES = (*C_FILES, ".py", ".sh")

C_TEXT = re.compile(r'(?P<comment>//[^\n]*|/\*.*?\*/)|(?P<string>"(?:\\.|[^"\\\n])*")|\'(?:\\.|[^\'\\\n])+\'', re.S)
SHELL_COMMENT = re.compile(r"(?:^|(?<=\s))#[^\n]*", re.M)
# The letters that requirements were numbered by. Types of numbers (U8, U16 ...) and the storage service
# are words of the field.
CODE = re.compile(r"(?<![\w.%$-])(?!U(?:8|16|32|64)\b)(?!S3\b)[QJSKTU][0-9]{1,2}(?![\w-])")
CODE_IN_NAME = re.compile(r"\btest_[qjsktu][0-9]{1,2}_\w+")
FRAGMENT = re.compile(r"\W*(Of|Whose)\b")


def c_texts(text):
    """Yields (offset, kind, text) of comments and strings."""
    for match in C_TEXT.finditer(text):
        if match.lastgroup:
            yield match.start(), match.lastgroup, match.group(0)


def python_texts(text):
    starts = [0]
    for line in text.splitlines(keepends=True):
        starts.append(starts[-1] + len(line))
    begins_line = True  # A string that is a statement of its own is a docstring.
    for token in tokenize.generate_tokens(io.StringIO(text).readline):
        offset = starts[token.start[0] - 1] + token.start[1]
        if token.type == tokenize.COMMENT:
            yield offset, "comment", token.string
        elif token.type == tokenize.STRING:
            yield offset, "comment" if begins_line and token.string.endswith('"""') else "string", token.string
        if token.type not in (tokenize.COMMENT, tokenize.NL):
            begins_line = token.type in (tokenize.NEWLINE, tokenize.INDENT, tokenize.DEDENT)


def texts(path, text):
    if path.suffix in C_FILES:
        return list(c_texts(text))
    if path.suffix == ".py":
        return list(python_texts(text))
    if path.suffix == ".sh":
        return [(match.start(), "comment", match.group(0)) for match in SHELL_COMMENT.finditer(text)]
    return [(0, "document", text)]


def opening(text, found):
    """The words of the comment that a file begins with; comments on successive lines are one."""
    at = text.index("\n") + 1 if text.startswith("#!") else 0
    words = []
    for offset, kind, comment in found:
        if offset < at:
            continue
        if kind != "comment" or text[at:offset].strip():
            break
        words += re.findall(r"[^\W\d_]{2,}", comment)
        at = offset + len(comment)
    return words


def look(path, text):
    """Yields (line, fault) of one file."""
    def line(offset):
        return text.count("\n", 0, offset) + 1

    found = texts(path, text)
    if path.suffix in SOURCES and text.strip() and len(opening(text, found)) < OPENING_WORDS:
        yield 1, "the file does not open with a comment that says what it is for"
    long = {number for number, content in enumerate(text.splitlines(), 1) if len(content) > COLUMNS}
    for offset, kind, content in found:
        for match in CODE.finditer(content):
            yield line(offset + match.start()), f"{match.group(0)} is a code from a list that the reader does not have"
        if kind != "comment":
            continue
        first = line(offset)
        for number in sorted(long.intersection(range(first, first + content.count("\n") + 1))):
            long.discard(number)
            yield number, f"a comment beyond column {COLUMNS}"
        if FRAGMENT.match(content):
            yield first, f'a comment that begins with "{FRAGMENT.match(content).group(1)}" does not say who is meant'
    if path.suffix in (*C_FILES, ".py"):
        for match in CODE_IN_NAME.finditer(text):
            yield line(match.start()), f"{match.group(0)} is named after a code, not after a behaviour"


def main():
    root = pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else ".")
    looked = faults = 0
    for folder in sys.argv[2:] or FOLDERS:
        start = root / folder
        for path in [start] if start.is_file() else sorted(start.rglob("*")):
            if path.suffix not in (*SOURCES, ".md") or not path.is_file():
                continue
            looked += 1
            for number, fault in sorted(look(path, path.read_text(encoding="utf-8"))):
                print(f"{path.relative_to(root)}:{number}: {fault}")
                faults += 1
    if looked == 0:
        print("words: found no file at all; wrong folder?")
        faults += 1
    print(f"words: {looked} files, {faults} faults")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
