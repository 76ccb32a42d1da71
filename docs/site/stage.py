#!/usr/bin/env python3
"""Copies the documents and every file that they link to: stage.py ROOT FOLDER.

The folder has the layout of the repository, so that links between documents, and from documents to sources, hold in the
site as they do in the repository. A link to a folder is an error, since a site cannot show one."""
import pathlib
import re
import shutil
import sys

LINK = re.compile(r"(?:\]\(|\bsrc(?:set)?=\")(?!\w+:|#)([^)\s#\"]+)")


def stage(root, folder):
    waiting = sorted({*root.glob("*.md"), *root.glob("docs/**/*.md"), *root.glob("tests/**/README.md"), root / "release/images/README.md"})
    known = set(waiting)
    while waiting:
        path = waiting.pop()
        to = folder / path.relative_to(root)
        to.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, to)
        if path.suffix != ".md":
            continue
        for target in LINK.findall(path.read_text(encoding="utf-8")):
            linked = (path.parent / target).resolve()
            if linked.is_dir():
                sys.exit(f"{path.relative_to(root)}: link to the folder {target}: link to a file in it")
            if linked.is_file() and linked not in known:  # The site's builder names what is missing.
                known.add(linked)
                waiting.append(linked)
    return len(known)


if __name__ == "__main__":
    target_folder = pathlib.Path(sys.argv[2]).resolve()
    shutil.rmtree(target_folder, ignore_errors=True)
    print(f"docs: {stage(pathlib.Path(sys.argv[1]).resolve(), target_folder)} files")
