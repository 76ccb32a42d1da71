#!/usr/bin/env bash
# Builds a manylinux wheel, which bundles the shared libraries, and the sdist: wheel.sh FOLDER. Prints the wheel's path.
set -euo pipefail
mkdir -p "$1"
out=$(realpath "$1")
cd "$(dirname "$0")/.."
venv=$PWD/build/venv-wheel
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

install_tools() {
    cmp -s release/requirements.txt "$venv/requirements.txt" && return
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check -r release/requirements.txt
    cp release/requirements.txt "$venv/"
}

# Whoever passes the wheel on has to include the licenses of the bundled libraries.
collect_licenses() {
    mkdir "$work/licenses"
    if ! command -v dpkg-query > /dev/null; then
        echo "wheel: no dpkg here, so add the licenses of the bundled libraries before you publish this wheel"
        return
    fi
    cp -rL /usr/share/common-licenses "$work/licenses/"
    { ldd build/release/bin/* | awk '$2 == "=>" { print "*/" $1 }'; echo '*/llhttp.h'; } | sort -u | xargs dpkg-query --search |
        cut -d : -f 1 | sort -u | while read -r package; do
        cp "/usr/share/doc/$package/copyright" "$work/licenses/$package.txt" || echo "wheel: no license for $package"
    done
}

mkdir -p build
exec 9> "$venv.lock" # Several tests build the wheel.
flock 9
{
    install_tools
    make --no-print-directory -s -j"$(nproc)" SAN= DEBUG= FUZZ= all
    collect_licenses
    export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-1580601600} # Fixed timestamps make the archives reproducible.
    DILOCO_WHEEL_LICENSES=$work/licenses "$venv/bin/hatchling" build --directory "$work" > /dev/null
    if ! PATH=$venv/bin:$PATH auditwheel repair --wheel-dir "$work/repaired" "$work"/*.whl &> "$work/log"; then
        cat "$work/log"
        exit 1
    fi
} >&2
rm -f "$out"/diloco-*.whl "$out"/diloco-*.tar.gz
mv "$work"/repaired/*.whl "$work"/*.tar.gz "$out/"
echo "$out"/diloco-*.whl
