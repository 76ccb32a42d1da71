#!/usr/bin/env bash
# Runs `make test` (run_all.sh basic), `make test-full` (full) or `make test-ci` (ci), from installing packages on. The
# last two add to the steps of the first. Closes with "test: N passed, N failed, N skipped", which counts the cases of
# the test steps, and any other step only if it fails.
#
# `full` is the gate of a release. `ci` has the sanitizers, lint, the fixtures and two cluster tests, and runs only the
# first seeds of long simulations, as `make test` does.
#
# Cluster tests use Kubernetes' own timeouts, so nothing of equal priority runs beside them. The compiler, the static
# analysis and the unit tests that use no clock fill the gaps at the lowest priority. A step's output goes to
# build/log/test-STEP.log and is printed when the step ends.
set -u
cd "$(dirname "$0")/.." || exit 2
tier=${1:-}
steps=(pytorch build build-unit integration untimed unit)
case $tier in
    basic) ;;
    full) lint_steps=(lint-selftest lint) steps+=(build-last-release cluster upgrade-cluster integration-full upgrade integration-release) ;;
    ci) lint_steps=(lint) steps+=(cluster-ci fixtures fixture-cases) ;;
    *) echo "usage: run_all.sh basic|full|ci" >&2 && exit 2 ;;
esac
if [ "$tier" != basic ]; then
    steps+=(tools build-address build-sanitized unit-address unit-thread untimed-address untimed-thread "${lint_steps[@]}")
fi
PATH=$PATH:/usr/sbin:/sbin # Debian gives ordinary users no path to nginx and tc.

run() { make --no-print-directory -j"$(nproc)" "$@"; }
perform() {
    if [[ $1 == build* ]]; then
        # Huge pages spare the compiler many page faults.
        local -x GLIBC_TUNABLES=glibc.malloc.hugetlb=1:glibc.malloc.top_pad=16777216
        # With ccache, checkouts share their objects. In its depend mode, a miss costs no extra preprocessing.
        local -x PATH=/usr/lib/ccache:$PATH CCACHE_NOHASHDIR=1 CCACHE_DEPEND=1
    fi
    case $1 in
        pytorch) tests/pytorch.sh ;;
        tools) release/images/rclone.sh && tests/cluster/build_tools.sh ;;
        build) run all ;;
        build-address) run SAN=address all ;;
        build-last-release) tests/compat/old_tree.sh "$(tests/compat/upgrade.sh last)" ;;
        build-unit) run unit-programs ;;
        build-sanitized) run SAN=address unit-programs && run SAN=thread unit-programs ;;
        integration) INTEGRATION_JOBS=${INTEGRATION_JOBS:-3} TIER=basic run integration ;;
        integration-full) INTEGRATION_JOBS=${INTEGRATION_JOBS:-4} TIER=full run integration ;;
        integration-release) INTEGRATION_JOBS=1 TIER=release run integration ;; # The first one builds for the second.
        unit) UNIT_JOBS=${UNIT_JOBS:-4} run unit ;; # Many wait for timers.
        cluster) run test-cluster ;;
        cluster-ci) run test-cluster ONLY="lifecycle stored_jobs" ;;
        fixtures) INTEGRATION_JOBS=3 TIER=full run integration ONLY="stored_runs python_stored_optimizer interface" ;;
        fixture-cases)
            INTEGRATION_JOBS=3 TIER=full CASE="earlier stored_runs" run integration ONLY="lineage results bucket buffers" ;;
        upgrade) run test-upgrade ONLY="runs pytorch" ;;
        upgrade-cluster) run test-upgrade ONLY=cluster ;;
        unit-*) run SAN="${1#unit-}" unit ;;
        untimed*) # At the lowest priority, a program may stand still for most of the run.
            UNIT_PART=untimed UNIT_TIMEOUT_SECONDS=${UNIT_TIMEOUT_SECONDS:-5400} run SAN="$(cut -s -d - -f 2 <<< "$1")" unit ;;
        *) run "$1" ;;
    esac
}
in_order() { # in_order STEP...
    local step start result TIMEFORMAT='%0R s, CPU %0U + %0S s'
    # `time` is in a subshell, or it would count the lanes that end meanwhile.
    for step; do
        start=$(date +%T)
        if (time perform "$step" > "build/log/test-$step.log" 2>&1 < /dev/null) 2> "build/log/test-$step.time"; then
            result=ok
        else
            result=FAILED
        fi
        grep -av '^  \(CC\|LD\) ' "build/log/test-$step.log"
        echo "== $step: $result, from $start, $(cat "build/log/test-$step.time")" | tee "build/log/test-$step.end"
    done
}
export -f run perform in_order

# A lane is a session of its own. Linux shares CPUs between sessions first, so its autogroup gets the priority too.
lane() { # lane NICENESS STEP...: runs the steps in the background
    setsid nice -n "$1" bash -c '[ "$0" = 0 ] || echo "$0" 2> /dev/null > /proc/self/autogroup; in_order "$@"' "$@" &
}
trap 'for id in $(jobs -p); do kill -- "-$id" 2> /dev/null; done' EXIT
trap 'exit 130' INT TERM

mkdir -p build/log
rm -f build/log/test-*.{end,log}
echo "== the output of running steps is in build/log/test-STEP.log"
tests/deps.sh build wheel || exit 1
[ "$tier" = full ] || export TIER=basic
if [ "$tier" = basic ]; then
    lane 0 pytorch
    tests/deps.sh demo test || exit 1
    in_order build
    lane 5 build-unit untimed
    unit_programs=$!
    in_order integration
    wait "$unit_programs"
    UNIT_PART=timed in_order unit
else
    [ "$tier" != ci ] || export UNIT_TIMEOUT_SECONDS=2400
    tests/deps.sh cache || exit 1
    lane 0 pytorch tools
    lane 0 build-address
    address_programs=$!
    tests/deps.sh || exit 1
    wait "$address_programs"
    in_order build
    lane 19 build-unit build-sanitized untimed untimed-address untimed-thread
    unit_programs=$!
    lane 19 "${lint_steps[@]}" # lint comes last because it can use all CPUs.
    if [ "$tier" = ci ]; then
        in_order cluster-ci integration fixtures fixture-cases
    else
        in_order build-last-release cluster upgrade-cluster integration integration-full
        lane 0 upgrade
        in_order integration-release
    fi
    wait "$unit_programs"
    export UNIT_PART=timed
    lane 0 unit-address # Many unit tests wait for timers, so two stages together fill the CPUs.
    UNIT_JOBS=${UNIT_JOBS:-2} in_order unit unit-thread
    unset UNIT_PART
fi
wait

echo "== all of it took $((SECONDS / 60)) min $((SECONDS % 60)) s"
passed=0 failed=0 skipped=0 failed_logs=()
for step in "${steps[@]}"; do
    grep -ahE '^ *SKIP' "build/log/test-$step.log" | cut -c 1-400
done
for step in "${steps[@]}"; do
    read -r ok bad left_out < <(sed -nE 's/^[a-z-]+: ([0-9]+) passed, ([0-9]+) failed(, ([0-9]+) skipped)?$/\1 \2 \4/p' \
        "build/log/test-$step.log" | tail -n 1)
    if cat "build/log/test-$step.end" && grep -q ': ok,' "build/log/test-$step.end"; then
        bad=0
    else
        bad=$((${bad:-0} > 0 ? bad : 1))
        failed_logs+=("build/log/test-$step.log")
    fi
    passed=$((passed + ${ok:-0})) failed=$((failed + bad)) skipped=$((skipped + ${left_out:-0}))
done
# Failures come last, where a shortened log still has them.
grep -ahE '^ *(FAIL|sanitizer:)' /dev/null "${failed_logs[@]}" | cut -c 1-400
echo "test: $passed passed, $failed failed, $skipped skipped"
[ "$failed" -eq 0 ] && [ "$passed" -gt 0 ]
