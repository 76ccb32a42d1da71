#!/usr/bin/env bash
# Tests the upgrade from the last release, whose programs may run beside this version's while it rolls out.
#
#   upgrade.sh BUILD [PART...]    parts: runs, pytorch, cluster (needs root); default: all
#   upgrade.sh BUILD record       records the last release's suspended job as a fixture (needs root)
#   upgrade.sh last               prints the commit of the last release
set -euo pipefail
cd "$(dirname "$0")/../.."
last_release=ff37f574 # 0.8.0
parts=(runs pytorch cluster)

[ "$1" != last ] || exec echo "$last_release"
build=$1
shift
[ $# -gt 0 ] || set -- "${parts[@]}"
for part; do
    [[ " ${parts[*]} record " == *" $part "* ]] || { echo "upgrade: unknown part '$part'; choose from: ${parts[*]}" >&2; exit 2; }
done

OLD_TREE=$(tests/compat/old_tree.sh "$last_release")
export OLD_TREE

on_cluster() { # on_cluster TEST...
    make --no-print-directory IMAGE_TAG=test images &&
        make --no-print-directory -C "$OLD_TREE" SAN= DEBUG= WARN=-w IMAGE_TAG=old images &&
        KUBECONFIG='' tests/cluster/run.py --build "$build" "$@"
}

status=0
for part; do
    case $part in
        runs)
            release/test_upgrade.py "$OLD_TREE/build/release/bin" "$build/bin" || status=1
            /usr/bin/python3 tests/compat/test_mixed_buffers.py --build "$build" || status=1
            ;;
        pytorch) "$(tests/pytorch.sh)" tests/compat/test_mixed_pytorch.py --build "$build" || status=1 ;;
        cluster) on_cluster tests/compat/test_helm_*.py || status=1 ;;
        record) on_cluster tests/compat/stored_job.py || status=1 ;;
    esac
done
exit $status
