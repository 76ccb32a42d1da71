#!/usr/bin/env bash
# Makes the files of a release: build.sh [--test]. They come from the last commit, so the tree has to be clean. With
# --test, as in `make release`, that commit has to pass `make test-full` first.
set -euo pipefail
cd "$(dirname "$0")/.."
version=$(release/version.py)
fail() {
    echo "release: $*" >&2
    exit 1
}
[ -z "$(git status --porcelain)" ] || fail "there are changes that are not committed: commit them, or put them aside"
grep -q "^## $version\b" CHANGELOG.md || fail "CHANGELOG.md says nothing about $version: add a heading '## $version' and what a user notices"

if [ "${1:-}" = --test ]; then
    commit=$(git rev-parse HEAD)
    env -u MAKEFLAGS -u ONLY -u CASE -u TIER -u SAN -u DEBUG make test-full || fail "make test-full has failed"
    # These cases cannot run under a sanitizer, on the test cluster's Kubernetes, or beside a real GPU.
    expected="this sanitizer brings its own malloc|own gang scheduling needs|has NVIDIA's driver"
    if grep -ahE '^ *SKIP' build/log/test-*.log | grep -vE "$expected"; then
        fail "these cases were skipped: give the machine what they need, and start again"
    fi
    if [ "$(git rev-parse HEAD)" != "$commit" ] || [ -n "$(git status --porcelain)" ]; then
        fail "the checkout has changed during the tests: start again"
    fi
fi

out=build/release-files
when=$(git log -1 --format=%cI)
pack() { # pack FILE FOLDER NAME: the same contents make the same bytes.
    tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="$when" -C "$2" -cf - "$3" | gzip -n9 > "$out/$1"
}
rm -rf "$out"
mkdir -p "$out"
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

release/python.sh release/portable.py release "$stage" > /dev/null
cp "$stage"/wheels/* "$out/"
for folder in "$stage"/programs/*; do
    cp CHANGELOG.md README.md "$folder/"
    pack "${folder##*/}.tar.gz" "$stage/programs" "${folder##*/}"
done

mkdir "$stage/chart"
cp -r helm/diloco "$stage/chart/"
pack "diloco-chart-$version.tgz" "$stage/chart" diloco
cp helm/install.yaml "$out/diloco-$version-install.yaml"

for image in "$stage"/images/*.tar; do
    cp "$image" "$out/$(basename "$image" .tar)-$version.oci.tar"
done
for bill in "$stage"/images/*.cdx.json; do
    cp "$bill" "$out/$(basename "$bill" .cdx.json)-$version.cdx.json"
done

(cd "$out" && sha256sum -- * > SHA256SUMS)
echo "release: $version in $out"
(cd "$out" && du -h -- * | sed 's/^/  /')
