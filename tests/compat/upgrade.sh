#!/usr/bin/env bash
# Tests this version against full builds of the earlier ones that it must stay compatible with.
#
#   upgrade.sh BUILD [PART...]    parts: runs, pytorch, cluster (needs root); default: all
#
# The earlier versions are built once from the git history, in $OLD_TREES (default: build/old).
set -euo pipefail
cd "$(dirname "$0")/../.."
build=$1
shift
[ $# -gt 0 ] || set -- runs pytorch cluster
trees=$(realpath -m "${OLD_TREES:-build/old}")
oldest_data=74fa5fc
oldest_programs=17278d8
oldest_streams=66740dd
oldest_failover=354e5bf4
newest_without_tails=c0e8e441
last_release=b0d51ec3

for commit in $oldest_data $oldest_programs; do
    tests/compat/old_tree.sh "$commit" > /dev/null
done

export OLD_TREE=$trees/$oldest_programs
RELEASE_TREE=$(tests/compat/old_tree.sh $last_release)
export RELEASE_TREE

on_cluster() { # on_cluster TREE TEST
    [ ! -e "$1/images/agent.c" ] || make --no-print-directory -C "$1" SAN= DEBUG= build/release/tools/diloco-agent
    (cd "$1" && images/build_oci.py --tag old --out build/old-images)
    OLD_TREE=$1 KUBECONFIG='' tests/cluster/run.py --build "$build" "tests/compat/$2"
}

for part in "$@"; do
    case $part in
        runs)
            release/test_upgrade.py "$trees/$oldest_data/build/release/bin" "$build/bin" --learners-refused
            release/test_upgrade.py "$OLD_TREE/build/release/bin" "$build/bin"
            release/test_upgrade.py "$RELEASE_TREE/build/release/bin" "$build/bin"
            tailless=$(tests/compat/old_tree.sh $newest_without_tails)
            for tree in "$tailless" "$RELEASE_TREE"; do
                OLD_TREE=$tree /usr/bin/python3 tests/compat/test_mixed_buffers.py --build "$build"
            done
            /usr/bin/python3 tests/compat/test_mixed_warnings.py --build "$build"
            ;;
        pytorch)
            STREAM_TREE=$(tests/compat/old_tree.sh $oldest_streams)
            export STREAM_TREE
            "$(tests/pytorch.sh)" tests/compat/test_mixed_pytorch.py --build "$build"
            "$(tests/pytorch.sh)" tests/compat/test_stored_optimizer.py --build "$build"
            ;;
        cluster)
            make --no-print-directory IMAGE_TAG=test images
            on_cluster "$RELEASE_TREE" test_helm_upgrade.py
            on_cluster "$OLD_TREE" test_helm_upgrade.py
            tree=$(tests/compat/old_tree.sh $oldest_failover)
            on_cluster "$tree" test_helm_failover.py
            ;;
        *)
            echo "upgrade: unknown part '$part'; choose runs, pytorch or cluster" >&2
            exit 2
            ;;
    esac
done
