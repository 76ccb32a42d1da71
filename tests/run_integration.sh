#!/usr/bin/env bash
# Runs integration tests, two at a time: run_integration.sh BUILD TEST...
#
# A test is a Python or shell program that takes --build DIR, bounds its own waits, and exits 0 only when
# what it claims held. One that fails is shown with what it said and how to run it again. Closes with
# "integration: N passed, N failed, N skipped", which counts cases.
#   CASE=WORD              runs only the tests of a file whose names hold the word
#   TIER=basic, full or release   runs only the cases of that tier (integration/tiers.txt)
#   TEST_SECONDS=N         replaces the timeout of each case (integration/lib/durations.py)
#   INTEGRATION_JOBS=2     runs so many files at a time; they wait more than they compute
set -u
build=$1
shift
export build
mkdir -p "$build/log"
results=$(mktemp -d)
export results
trap 'rm -rf "$results"' EXIT
# Idle threads of OpenMP and OpenBLAS would spin, and take the CPUs from other tests.
export OMP_WAIT_POLICY=passive OPENBLAS_THREAD_TIMEOUT=4

if [ -n "${TIER:-}" ]; then
    tiers=$(dirname "$0")/integration/lib/tiers.py
    # -I: the folder of tiers.py has modules that must not shadow others.
    /usr/bin/python3 -I "$tiers" check "$(dirname "$1")" && chosen=$(/usr/bin/python3 -I "$tiers" "$TIER" "$@") || exit 1
    mapfile -t tests < <(printf %s "$chosen")
    set -- "${tests[@]}"
fi

if [[ " $*" == *"/test_python_"* ]]; then
    pytorch=$("$(dirname "$0")/pytorch.sh") || { echo "integration: no PyTorch for test_python_*: see tests/pytorch.sh"; exit 1; }
    export pytorch
fi
if [[ " $*" == *"/test_pytorch.py"* ]]; then
    cpu_pytorch=$("$(dirname "$0")/cpu_pytorch.sh") || { echo "integration: no PyTorch for test_pytorch: see tests/cpu_pytorch.sh"; exit 1; }
    export cpu_pytorch
fi
if [[ " $*" == *"/test_jax_"* ]]; then
    jax=$("$(dirname "$0")/jax.sh") || { echo "integration: no JAX for test_jax_*: see tests/jax.sh"; exit 1; }
    export jax
fi

run_one() {
    local test=$1 name log start took status counts runner TIMEFORMAT='CPU %0U + %0S s'
    name=$(basename "$test" | sed 's/\.[a-z]*$//')
    log="$build/log/integration-$name${TIER:+-$TIER}.log"
    case "$test" in
        */test_python_*.py) runner=("$pytorch" "$test") ;; # The package diloco, with the newest PyTorch.
        */test_pytorch.py) runner=("$cpu_pytorch" "$test") ;;
        */test_jax_*.py) runner=("$jax" "$test") ;;
        *.py) runner=(/usr/bin/python3 "$test") ;;
        *) runner=(bash "$test") ;;
    esac
    start=$(date +%s%N)
    { time timeout --kill-after=10 "$(awk -v name="$name" '$1 == name { print $2 }' "$results/limits")" \
        "${runner[@]}" --build "$build" > "$log" 2>&1 < /dev/null; } 2> "$results/cpu-$name"
    status=$?
    took=$((($(date +%s%N) - start) / 1000000))
    counts=$(sed -nE "s/^$name: ([0-9]+) passed, ([0-9]+) failed, ([0-9]+) skipped\$/\\1 \\2 \\3/p" "$log" | tail -n 1)
    if [ -z "$counts" ] && [ "$status" -eq 0 ] && grep -q '^def test_' "$test"; then
        echo "$name defines cases, but did not run them with main of lib/ensemble.py" >> "$log"
        status=1
    fi
    if grep -aqE '(ERROR|WARNING): [A-Za-z]+Sanitizer|Sanitizer:DEADLYSIGNAL|:[0-9]+: runtime error: ' "$log"; then
        status=sanitizer
    fi
    if [ "$status" = 0 ]; then
        printf '  ok   %-28s %6d ms  %-16s %s\n' "$name" "$took" "$(cat "$results/cpu-$name")" "$(tail -n 1 "$log")"
        sed -n "s/^SKIP /  SKIP $name, /p" "$log"
        echo "${counts:-1 0 0}" > "$results/counts-$name"
    else
        printf '  FAIL %s (again: make integration ONLY=%s, and CASE=NAME for one test; log: %s)\n%s\n' "$name" "${name#test_}" \
            "$log" "$(tail -n 80 "$log")"
        awk '{ print $1 + 0, ($2 > 0 ? $2 : 1), $3 + 0 }' <<< "$counts" > "$results/counts-$name"
    fi
}
export -f run_one
/usr/bin/python3 -I "$(dirname "$0")/integration/lib/durations.py" limits integration "$@" > "$results/limits" || exit 1

longest_first() { # longest_first TEST...: so that no long one is left over for the end
    local test name
    for test; do
        name=$(basename "$test" | sed 's/\.[a-z]*$//')
        echo "$(awk -v name="$name" '$1 == name { print $2 }' "$results/limits") $test"
    done | sort -k 1,1nr -k 2 | cut -d ' ' -f 2-
}
longest_first "$@" | xargs -r -P "${INTEGRATION_JOBS:-2}" -I{} bash -c 'run_one "$1"' run_one {}
# A file that left no counts has failed.
find "$results" -name 'counts-*' -exec cat {} + | awk -v files=$# '
    { passed += $1; failed += $2; skipped += $3 }
    END {
        failed += files - NR
        printf "integration: %d passed, %d failed, %d skipped\n", passed, failed, skipped
        exit failed > 0 || files == 0
    }'
