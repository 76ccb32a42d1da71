#!/usr/bin/env bash
# Builds targets of the Makefile, with a line of progress for each fifth: build_briefly.sh TARGET...
# Warnings and errors pass through.
set -euo pipefail
# A dry run rebuilds everything that depends on the flags, so this counts the files of a first build.
total=$(make -n "$@" 2> /dev/null | grep -c '^echo "  CC ' || true)
count=0
make -s --no-print-directory -j"$(nproc)" "$@" | while IFS= read -r line; do
    case $line in
        "  CC "*) ((count++ % (total / 5 + 1))) || echo "compiling file $count of at most $total" ;;
        "  LD "*) ;;
        *) echo "$line" ;;
    esac
done
