#!/usr/bin/env bash
# Runs unit test programs, two at a time: run_unit.sh BUILD PROGRAM...
#
# One that fails is shown with what it said and how to run it again. It is never retried, because a race may show
# only once. Each case has a timeout (integration/lib/durations.py). Closes with
# "unit: N passed, N failed, N skipped", which counts cases.
#   CASE=WORD       runs only the cases whose names hold the word (unit.h)
#   TIER=basic      runs only the first seeds of long simulations (unit.h)
#   UNIT_JOBS=2     runs so many programs at a time
#   UNIT_PART=timed or untimed   runs only the programs that use a clock or a timeout, or only the others
set -u
build=$1
shift
export log_folder=$build/log
mkdir -p "$log_folder"
results=$(mktemp -d)
export results
trap 'rm -rf "$results"' EXIT

part_of() { # part_of PROGRAM: prints "timed" if it imports a clock or a timeout, or serves sockets, else "untimed"
    local timed='p?poll|epoll_p?wait|select|[a-z_]*sleep|alarm|clock_gettime|gettimeofday|time\b|timerfd_|[a-z_]*timed|listen|lws_|curl_multi'
    if nm -Du "$1" | grep -qE " (__)?($timed)"; then echo timed; else echo untimed; fi
}
case ${UNIT_PART:-} in
    '') ;;
    timed | untimed)
        mapfile -t chosen < <(for program; do [ "$(part_of "$program")" != "$UNIT_PART" ] || echo "$program"; done)
        set -- "${chosen[@]}"
        ;;
    *) echo "unit: UNIT_PART is \"$UNIT_PART\"; use timed or untimed" >&2 && exit 2 ;;
esac

run_one() {
    local program=$1 name log start status took limit=UNIT_CASE_SECONDS TIMEFORMAT='%0U %0S' user system
    name=$(basename "$program")
    log=$log_folder/unit-$name.log
    start=$(date +%s%N)
    rm -f "$log_folder/unit-$name.untimed"
    if [ "${UNIT_PART:-}" = untimed ]; then
        limit=UNIT_CASE_CPU_SECONDS
        touch "$log_folder/unit-$name.untimed"
    fi
    # The outer timeout is for a program without cases, and for a deadlock, which uses no CPU time.
    { time timeout "${UNIT_TIMEOUT_SECONDS:-1200}" env "$limit=$(awk -v name="$name" '$1 == name { print $2 }' "$results/limits")" \
        "$program" > "$log" 2>&1; } 2> "$results/cpu-$name"
    status=$?
    read -r user system < <(tail -n 1 "$results/cpu-$name")
    took=$((($(date +%s%N) - start) / 1000000))
    if [ "$status" -eq 0 ]; then
        printf '  ok   %-28s %8s asserts %6d ms\n' "$name" "$(awk '$1 == "asserts" { print $2 }' "$log")" "$took"
        sed -n "s/^SKIP /  SKIP $name, /p" "$log"
        [ -n "${CASE:-}" ] || echo "$took $((user + system))" > "$log_folder/unit-$name.passed"
    else
        printf '  FAIL %s (again: %s; log: %s)\n%s\n' "$name" "make unit ONLY=$name${SAN:+ SAN=$SAN}${CASE:+ CASE='$CASE'}" \
            "$log" "$(grep -aE -m 20 '^Suite .* had failures|^ +[0-9]+\. .*:[0-9]+ ' "$log"; grep -av '^\(case .*\)\?$' "$log" | tail -n 60)"
        [ "$status" -lt 124 ] || echo "  FAIL $name timed out or crashed (status $status) in $(grep -a '^case ' "$log" | tail -n 1)"
        rm -f "$log_folder/unit-$name.passed"
    fi
    # CUnit's summary counts a skipped case as passed. A program without that summary is one case.
    awk -v status="$status" '
        $1 == "tests" && NF == 6 { passed = $4; failed = $5 }
        /^SKIP / { skipped++ }
        END {
            if (passed + failed == 0) passed = (status == 0) + skipped
            print passed - skipped, (status != 0 && failed == 0 ? 1 : failed + 0), skipped + 0
        }' "$log" > "$results/counts-$name"
}
export -f run_one

/usr/bin/python3 -I "$(dirname "$0")/integration/lib/durations.py" limits "unit${SAN:+-$SAN}" "$@" > "$results/limits" || exit 1

# The longest go first, so that none is left over for the end.
mapfile -t programs < <(for program; do
    echo "$(cut -d ' ' -f 1 "$log_folder/unit-$(basename "$program").passed" 2> /dev/null || echo 10000) $program"
done | sort -k 1,1nr -k 2 | cut -d ' ' -f 2-)
[ ${#programs[@]} -eq 0 ] ||
    printf '%s\0' "${programs[@]}" | xargs -0 -P "${UNIT_JOBS:-2}" -I{} bash -c 'run_one "$1"' run_one {}
# A program that left no counts has failed.
find "$results" -name 'counts-*' -exec cat {} + | awk -v programs=$# '
    { passed += $1; failed += $2; skipped += $3 }
    END {
        failed += programs - NR
        printf "unit: %d passed, %d failed, %d skipped\n", passed, failed, skipped
        exit failed > 0 || programs == 0
    }'
