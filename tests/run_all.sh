#!/usr/bin/env bash
# All of `make test`, from installing packages to the gates. Closes with "test: N passed, N failed".
#
# Integration and cluster tests spend much time waiting, so they run side by side. Compiling the unit tests and the
# static analysis fill the gaps at a lower priority. A step's output goes to build/log/test-STEP.log and is printed
# when the step ends.
set -u
cd "$(dirname "$0")/.." || exit 2
steps=(pytorch tools build build-address integration cluster build-unit unit unit-address unit-thread lint
    lint-selftest)

run() { make --no-print-directory -j"$(nproc)" "$@"; }
perform() {
    # Huge pages spare the compiler many page faults.
    [[ $1 != build* ]] || local -x GLIBC_TUNABLES=glibc.malloc.hugetlb=1:glibc.malloc.top_pad=16777216
    case $1 in
        pytorch) tests/pytorch.sh ;;
        tools) images/rclone.sh && tests/cluster/build_tools.sh ;;
        build) run all ;;
        build-address) run SAN=address all ;;
        build-unit) run unit-programs && run SAN=address unit-programs && run SAN=thread unit-programs ;;
        integration) INTEGRATION_JOBS=${INTEGRATION_JOBS:-3} run integration ;;
        cluster) run test-cluster ;;
        unit-*) run SAN="${1#unit-}" unit ;;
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
rm -f build/log/test-*.end
echo "== the output of running steps is in build/log/test-STEP.log"
tests/deps.sh build wheel || exit 1
lane 0 pytorch tools
lane 0 build-address # First, because the cluster tests take longest.
address_programs=$!
tests/deps.sh || exit 1
wait "$address_programs"
lane 0 cluster
in_order build
lane 5 build-unit
unit_programs=$!
lane 5 lint lint-selftest
in_order integration
wait "$unit_programs"
lane 0 unit-address # Many unit tests wait for timers, so two stages together fill the CPUs.
in_order unit unit-thread
wait

echo "== all of it took $((SECONDS / 60)) min $((SECONDS % 60)) s"
grep -ahE '^ *FAIL|FLAKY' build/log/test-*.log | cut -c 1-400
passed=0
for step in "${steps[@]}"; do
    cat "build/log/test-$step.end" && grep -q ': ok,' "build/log/test-$step.end" && passed=$((passed + 1))
done
echo "test: $passed passed, $((${#steps[@]} - passed)) failed"
[ "$passed" -eq ${#steps[@]} ]
