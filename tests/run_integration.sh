#!/usr/bin/env bash
# Runs integration tests, two at a time: run_integration.sh BUILD TEST...
#
# A test is a Python or shell program that takes --build DIR, bounds its own waits, and exits 0 only when
# what it claims held. One that fails is shown with what it said and how to run it again. Closes with
# "integration: N passed, N failed".
#   CASE=WORD              runs only the tests of a file whose names hold the word
#   TEST_TRIES=2           tries a failed file once more; if it then passes it is called FLAKY, with its first output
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

if [[ " $*" == *"/test_python_"* ]]; then
    pytorch=$("$(dirname "$0")/pytorch.sh") || { echo "integration: no PyTorch 2 for test_python_*: see tests/pytorch.sh"; exit 1; }
    export pytorch
fi

run_one() {
    local test=$1 name log start took try runner again TIMEFORMAT='CPU %0U + %0S s'
    name=$(basename "$test" | sed 's/\.[a-z]*$//')
    log="$build/log/integration-$name.log"
    case "$test" in
        */test_python_*.py) runner=("$pytorch" "$test") ;; # The package diloco, with PyTorch 2.
        *.py) runner=(/usr/bin/python3 "$test") ;;
        *) runner=(bash "$test") ;;
    esac
    for ((try = 1; try <= ${TEST_TRIES:-1}; try++)); do
        start=$(date +%s%N)
        # The bound only turns a hang into a failure: a busy machine may need many times what a quiet one does.
        if { time timeout --kill-after=10 "${INTEGRATION_TIMEOUT_SECONDS:-1800}" "${runner[@]}" --build "$build" \
            > "$log" 2>&1 < /dev/null; } 2> "$results/cpu-$name"; then
            took=$((($(date +%s%N) - start) / 1000000))
            printf '  ok   %-28s %6d ms  %-16s %s%s\n' "$name" "$took" "$(cat "$results/cpu-$name")" "$(tail -n 1 "$log")" \
                "$([ "$try" -gt 1 ] && echo '  FLAKY: failed at first, see above')"
            [ -n "${CASE:-}" ] || echo "$took" > "$build/log/integration-$name.passed"
            touch "$results/passed-$name"
            return
        fi
        again="make integration ONLY=${name#test_}"
        printf '  FAIL %s (again: %s, and CASE=NAME for one test; log: %s)\n%s\n' "$name" "$again" "$log" "$(tail -n 80 "$log")"
    done
    touch "$results/failed-$name"
}
export -f run_one

# The longest go first, so that none is left over for the end.
for test in "$@"; do
    name=$(basename "$test" | sed 's/\.[a-z]*$//')
    echo "$(cat "$build/log/integration-$name.passed" 2> /dev/null || echo 60000) $test"
done | sort -k 1,1nr -k 2 | cut -d ' ' -f 2- |
    xargs -r -P "${INTEGRATION_JOBS:-2}" -I{} bash -c 'run_one "$1"' run_one {}
passed=$(find "$results" -name 'passed-*' | wc -l)
failed=$(find "$results" -name 'failed-*' | wc -l)
printf 'integration: %d passed, %d failed\n' "$passed" "$failed"
[ "$failed" -eq 0 ] && [ "$passed" -eq $# ] && [ "$passed" -gt 0 ]
