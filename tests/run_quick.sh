#!/usr/bin/env bash
# What `make test-quick` runs between two commits: the build, unit tests whose program has changed since it last passed,
# one whole run of real processes, and the gates, with the static analysis for the files that git calls changed.
set -u
cd "$(dirname "$0")/.." || exit 2
status=0
run() { make --no-print-directory -j"$(nproc)" "$@" || status=1; }

run all
CHANGED=1 run unit
CASE=runs_to_the_end run integration ONLY=run
LINT_QUICK=1 tests/lint/lint.sh format layers banned documents results words shell ruff mypy shellcheck || status=1
changed=$({ git diff --name-only --diff-filter=d HEAD; git ls-files --others --exclude-standard; } | grep '\.c$')
if [ -n "$changed" ]; then
    LINT_FILES=$(tr '\n' ' ' <<< "$changed") tests/lint/lint.sh cppcheck tidy || status=1
fi
[ "$status" -eq 0 ] && echo "test-quick: passed" || echo "test-quick: FAILED"
exit "$status"
