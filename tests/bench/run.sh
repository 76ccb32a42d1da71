#!/usr/bin/env bash
# Runs benchmarks one after another, and fails at the end if one of them did: run.sh BUILD NAME...
set -u
build=$1
shift

# Our loopback sockets use Reno, which does not pace. Gloo has no such option, so it gets Reno as the default of a
# network namespace.
with_reno() {
    unshare --map-root-user --net sh -ec \
        'ip link set lo up; echo reno > /proc/sys/net/ipv4/tcp_congestion_control; exec "$@"' sh "$@"
}

run() {
    local python=/usr/bin/python3 command=("$build/bench/$1")
    case $1 in
        pytorch | syncer | scale) python=$(tests/pytorch.sh) || return ;;
        jax) python=$(tests/jax.sh) || return ;;
        links | large | elastic)
            python=$(tests/pytorch.sh torchft==0.2.0 opentelemetry-exporter-otlp-proto-http==1.45.3) || return ;;
    esac
    [ -e "tests/bench/bench_$1.c" ] || command=("$python" "tests/bench/bench_$1.py" --build "$build")
    case $1 in
        syncer) with_reno "${command[@]}" ;;
        scale) "$python" tests/bench/scale_device.py --build "$build" && "${command[@]}" ;;
        *) "${command[@]}" ;;
    esac
}

failed=()
for name; do
    echo "== $name"
    run "$name" || failed+=("$name")
done
[ ${#failed[@]} -eq 0 ] || { echo "FAILED: ${failed[*]}; repeat with ONLY=\"${failed[*]}\""; exit 1; }
