#!/usr/bin/env bash
# Runs `make soak`, the long searches for faults before a release: soak.sh [PART...]
#
# A PART is a name from the list below, such as idioms/3, or a whole group, such as idioms. The default is all of them.
# Each part's output goes to build/log/soak/PART.log. A failure does not stop the later parts.
set -u
cd "$(dirname "$0")/.." || exit 2
export OUTCOME_PARTS=10 IDIOM_PARTS=12 # A part that has to run again then costs minutes.
logs=build/log/soak
export logs
# The simulations get other seeds each day.
export FIRST_SEED=${FIRST_SEED:-$(($(date +%s) / 86400 % 10000 * 100000 + 1))}

# The goals come last, because they need a quiet machine.
goals=$(tests/bench/gates.py list) || exit 1
mapfile -t all < <(seq -f outcomes/%g $OUTCOME_PARTS; seq -f idioms/%g $IDIOM_PARTS
    printf '%s\n' simulations/seeds simulations/selftest fuzzing walkthroughs; xargs printf 'goals/%s\n' <<< "$goals")

parts_of() { # parts_of NAME_OR_GROUP
    printf '%s\n' "${all[@]}" | awk -F / -v word="$1" '$0 == word || $1 == word'
}
perform() { # perform PART
    case $1 in
        outcomes/*) set -- test-outcomes "ONLY=${1#*/}/$OUTCOME_PARTS" ;;
        idioms/*) set -- test-idioms "ONLY=${1#*/}/$IDIOM_PARTS" ;;
        simulations/seeds) set -- sim "FIRST_SEED=$FIRST_SEED" ONLY= ;;
        simulations/selftest) set -- sim-selftest ONLY= ;;
        fuzzing) set -- fuzz "MINUTES=${MINUTES:-10}" ONLY= ;;
        walkthroughs) set -- test-walkthroughs ONLY= ;;
        goals/*) set -- bench-goals "ONLY=${1#*/}" ;;
    esac
    make --no-print-directory -j"$(nproc)" "$@"
}
run_part() { # run_part PART: appends the part to $passed if it passes
    local log=$logs/$1.log start=$SECONDS
    mkdir -p "$(dirname "$log")"
    echo "== $1: from $(date +%T), in $log"
    if perform "$1" > "$log" 2>&1 < /dev/null; then
        echo "$1" >> "$passed"
        echo "  ok   $1 ($((SECONDS - start)) s)"
    else
        printf '  FAIL %s (%d s)\n%s\n' "$1" $((SECONDS - start)) "$(tail -n 30 "$log")"
    fi
    sed -nE "s#^ *(SKIP|NOT RUN:?) #  SKIP $1, #p" "$log"
}
export -f perform run_part

for word; do
    [ -n "$(parts_of "$word")" ] || { echo "soak: no part is called '$word'; there are: ${all[*]}" >&2; exit 2; }
done
[ $# -gt 0 ] || set -- "${all[@]}"
mapfile -t chosen < <(for word; do parts_of "$word"; done | awk '!seen[$0]++')

passed=$(mktemp)
export passed
trap 'rm -f "$passed"' EXIT
tests/deps.sh build test && make -s --no-print-directory -j"$(nproc)" all || exit 1
for group in $(printf '%s\n' "${all[@]%%/*}" | uniq); do
    at_once=1
    [ "$group" != idioms ] || at_once=3 # They mostly wait.
    # shellcheck disable=SC2016
    parts_of "$group" | grep -xFf <(printf '%s\n' "${chosen[@]}") | xargs -r -P $at_once -I{} bash -c 'run_part "$1"' run_part {}
done

mapfile -t failed < <(printf '%s\n' "${chosen[@]}" | grep -vxFf "$passed")
[ ${#failed[@]} -eq 0 ] || echo "again: make soak ONLY=\"${failed[*]}\""
echo "soak: $((${#chosen[@]} - ${#failed[@]})) passed, ${#failed[@]} failed"
[ ${#failed[@]} -eq 0 ]
