#!/usr/bin/env bash
# What `make test-quick` runs between two commits: the build, the short unit tests, one whole run of real processes,
# and the linters, with the static analysis for the files that git calls changed.
set -u
cd "$(dirname "$0")/.." || exit 2
status=0
run() { make --no-print-directory -j"$(nproc)" "$@" || status=1; }

run all
short=$(/usr/bin/python3 -I tests/integration/lib/durations.py quick "$@" | xargs -n 1 basename | xargs)
echo "$(($# - $(wc -w <<< "$short"))) long unit programs are left to make test"
UNIT_JOBS=${UNIT_JOBS:-4} run unit ONLY="$short"
CASE=runs_to_the_end run integration ONLY=run
LINT_QUICK=1 tests/lint/lint.sh format layers banned documents results words shell ruff mypy shellcheck || status=1
changed=$({ git diff --name-only --diff-filter=d HEAD; git ls-files --others --exclude-standard; } | grep '\.c$')
if [ -n "$changed" ]; then
    LINT_FILES=$(tr '\n' ' ' <<< "$changed") tests/lint/lint.sh cppcheck tidy || status=1
fi
[ "$status" -eq 0 ] && echo "test-quick: passed" || echo "test-quick: FAILED"
exit "$status"
