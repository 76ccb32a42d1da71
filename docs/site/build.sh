#!/usr/bin/env bash
# Builds the documents as a site: build.sh BUILD, called by `make docs`. Fails when a link leads nowhere. The builder is
# installed from PyPI into an environment of its own, in the versions of requirements.txt.
set -euo pipefail
cd "$(dirname "$0")/../.."
work=build/docs
if ! cmp -s docs/site/requirements.txt "$work/installed.txt"; then
    rm -rf "$work/venv"
    mkdir -p "$work"
    python3 -m venv "$work/venv"
    "$work/venv/bin/pip" install --quiet --disable-pip-version-check --no-deps -r docs/site/requirements.txt
    cp docs/site/requirements.txt "$work/installed.txt"
fi
python3 docs/site/stage.py . "$work/pages"
python3 docs/site/reference.py "${1:-build/release}/bin" "$work/pages/docs/reference"
cp docs/site/iframe-worker.js docs/site/extra.css "$work/pages/"
if ! NO_MKDOCS_2_WARNING=1 "$work/venv/bin/mkdocs" build --strict --config-file docs/site/mkdocs.yml > "$work/log.txt" 2>&1; then
    grep -v '^INFO' "$work/log.txt" >&2
    exit 1
fi
if grep -rlE '<(script|link|img)[^>]* (src|href)="?https?://[^" ]*\.(js|css|woff2?|png|svg)' "$work/site" --include='*.html'; then
    echo "docs: the pages above load something from another host" >&2
    exit 1
fi
echo "docs: open $work/site/index.html"
