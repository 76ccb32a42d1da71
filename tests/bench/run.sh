#!/usr/bin/env bash
# Runs benchmarks one after another, and fails at the end if one of them did: run.sh BUILD NAME...
set -u
build=$1
shift

results=$(dirname "$build")/results
BENCH_COMMIT=$(tests/bench/figures.py)
export BENCH_COMMIT

run() {
    local python=/usr/bin/python3
    case $1 in
        scale) python=$(tests/pytorch.sh) || return ;;
        jax) python=$(tests/jax.sh) || return ;;
        links | large | elastic)
            # torchft has no build for Python 3.14 or later, and imports a class that OpenTelemetry 1.46.2 lacks.
            python=$(VENV_PYTHON=3.12 tests/pytorch.sh torchft==0.2.0 \
                opentelemetry-exporter-otlp-proto-http==1.45.3) || return ;;
    esac
    if [ -e "tests/bench/bench_$1.c" ]; then
        "$build/bench/$1" && tests/bench/figures.py "$results/$1.json"
        return
    fi
    local command=("$python" "tests/bench/bench_$1.py" --build "$build")
    case $1 in
        syncer | pytorch) tests/bench/gates.py measure "$1" --build "$build" ;;
        scale)
            "$python" tests/bench/scale_bill.py --build "$build" &&
                "$python" tests/bench/scale_device.py --build "$build" && "${command[@]}" ;;
        *) "${command[@]}" ;;
    esac
}

failed=()
for name; do
    echo "== $name"
    rm -f "$results/$name.json" "$results/$name"_*.json
    run "$name" || failed+=("$name")
done
[ ${#failed[@]} -eq 0 ] || { echo "FAILED: ${failed[*]}; repeat with ONLY=\"${failed[*]}\""; exit 1; }
