#!/usr/bin/env bash
# Tests this version against full builds of the earlier ones that it must stay compatible with.
#
#   upgrade.sh BUILD [PART...]    parts: runs, pytorch, cluster (needs root); default: all
#   upgrade.sh list               prints the parts that the verdict runs, with the cluster's as one for each release
#   upgrade.sh long               prints the other parts, which `make test-long` runs
#   upgrade.sh last               prints the commit of the last release
#
# The earlier versions are built once from the git history, in $OLD_TREES (default: build/old).
set -euo pipefail
cd "$(dirname "$0")/../.."
trees=$(realpath -m "${OLD_TREES:-build/old}")
oldest_data=74fa5fc
oldest_programs=17278d8
oldest_streams=66740dd
oldest_failover=354e5bf4
newest_without_tails=c0e8e441
newest_without_warnings=b0d51ec3
releases=(b0d51ec3 7c8f3435 f3a6ea16 f961029c) # 0.4.0 to 0.7.0
charts=("${releases[@]}" "$oldest_programs" "$oldest_failover")
parts=(runs pytorch "${charts[@]/#/cluster-}")

[ "$1" != list ] || exec echo runs pytorch "${releases[@]/#/cluster-}"
[ "$1" != long ] || exec echo "cluster-$oldest_programs" "cluster-$oldest_failover"
[ "$1" != last ] || exec echo "${releases[-1]}"
build=$1
shift
[ $# -gt 0 ] || set -- "${parts[@]}"
for part in "$@"; do
    [[ " cluster ${parts[*]} " == *" $part "* ]] || { echo "upgrade: unknown part '$part'; choose from: cluster ${parts[*]}" >&2; exit 2; }
done

for commit in $oldest_data $oldest_programs "${releases[@]}"; do
    tests/compat/old_tree.sh "$commit" > /dev/null
done

export OLD_TREE=$trees/$oldest_programs
release_trees=("${releases[@]/#/$trees/}")

on_cluster() { # on_cluster TREE TEST
    local builder=release/images/build_oci.py
    [ -e "$1/$builder" ] || builder=images/build_oci.py # Before 0.6.0.
    ! grep -q diloco-agent "$1/Makefile" || make --no-print-directory -C "$1" SAN= DEBUG= build/release/tools/diloco-agent
    # The old images have no loader's cache, so they must get the system's libraries and not those of a GCC beside it.
    (cd "$1" && LD_LIBRARY_PATH=/lib/$(uname -m)-linux-gnu "$builder" --tag old --out build/old-images)
    OLD_TREE=$1 KUBECONFIG='' tests/cluster/run.py --build "$build" "tests/compat/$2"
}

upgrade_chart() { # upgrade_chart COMMIT
    make --no-print-directory IMAGE_TAG=test images
    tree=$(tests/compat/old_tree.sh "$1")
    case $1 in
        "$oldest_failover") on_cluster "$tree" test_helm_failover.py ;;
        "$oldest_programs") on_cluster "$tree" test_helm_upgrade.py ;;
        *)
            on_cluster "$tree" test_helm_upgrade.py
            on_cluster "$tree" test_helm_trial.py
            [ "$1" != "${releases[-1]}" ] || on_cluster "$tree" test_helm_halt.py
            ;;
    esac
}

for part in "$@"; do
    case $part in
        runs)
            release/test_upgrade.py "$trees/$oldest_data/build/release/bin" "$build/bin" --learners-refused
            release/test_upgrade.py "$OLD_TREE/build/release/bin" "$build/bin"
            for tree in "${release_trees[@]}"; do
                release/test_upgrade.py "$tree/build/release/bin" "$build/bin"
            done
            tailless=$(tests/compat/old_tree.sh $newest_without_tails)
            for tree in "$tailless" "${release_trees[@]}"; do
                OLD_TREE=$tree /usr/bin/python3 tests/compat/test_mixed_buffers.py --build "$build"
            done
            RELEASE_TREE=$trees/$newest_without_warnings /usr/bin/python3 tests/compat/test_mixed_warnings.py --build "$build"
            ;;
        pytorch)
            STREAM_TREE=$(tests/compat/old_tree.sh $oldest_streams)
            export STREAM_TREE
            for tree in "${release_trees[@]}"; do
                RELEASE_TREE=$tree "$(tests/pytorch.sh)" tests/compat/test_mixed_pytorch.py --build "$build"
                RELEASE_TREE=$tree "$(tests/pytorch.sh)" tests/compat/test_stored_optimizer.py --build "$build"
            done
            ;;
        cluster) for commit in "${charts[@]}"; do upgrade_chart "$commit"; done ;;
        cluster-*) upgrade_chart "${part#cluster-}" ;;
    esac
done
