#!/usr/bin/env bash
# kit.sh BUILD: packs the programs with their libraries, the Python package, torchft, and the GPU tests and benchmarks
# into BUILD/gpu-kit.tar.xz, for a machine that has Python 3.12 and PyTorch but no network.
set -euo pipefail
cd "$(dirname "$0")/../.."
build=$1
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
kit=$work/gpu-kit
mkdir -p "$kit"/{bin,lib,python}

cp "$build"/bin/* "$kit/bin"
cp "$build/lib/libdiloco.so" "$kit/lib"
strip "$kit"/bin/* "$kit"/lib/*
ldd "$kit"/bin/* "$kit"/lib/* | awk '$3 ~ /^\// { print $3 }' | sort -u |
    grep -vE '/lib(c|m|mvec|pthread|dl|rt|resolv)\.so' | xargs -I {} cp -Ln {} "$kit/lib"
# shellcheck disable=SC2016 # The loader expands $ORIGIN.
patchelf --force-rpath --set-rpath '$ORIGIN/../lib' "$kit"/bin/* "$kit/lib/libdiloco.so"
cp -r worker/python/diloco "$kit/python"
cp -r tests/gpu "$kit/gpu"

# The peer and psutil. torchft 0.2.0 breaks with a later OpenTelemetry, and its PyTorch is the machine's.
install() {
    "$(tests/find_python.sh "$(cat .python-version)")" -m pip install --quiet --root-user-action ignore --no-compile \
        --target "$kit/python" --python-version 3.12 --only-binary :all: "$@"
}
install --no-deps torchft==0.2.0
install psutil opentelemetry-sdk==1.45.3 opentelemetry-exporter-otlp-proto-http==1.45.3 2> >(grep -v 'bin already exists' >&2)

for command in test-gpu:run.py bench-gpu:measure.py; do
    cat > "$kit/${command%:*}" << END
#!/bin/sh
kit=\$(dirname "\$(realpath "\$0")")
PATH="\$kit/bin:\$PATH" PYTHONPATH="\$kit/python\${PYTHONPATH:+:\$PYTHONPATH}" exec "\${PYTHON:-python3}" "\$kit/gpu/${command#*:}" "\$@"
END
    chmod +x "$kit/${command%:*}"
done
tar -C "$work" --exclude __pycache__ -c gpu-kit | xz -2 -T 0 > "$work/archive"
size=$(stat -c %s "$work/archive")
[ "$size" -le $((48 << 20)) ] || { echo "gpu-kit: the archive has $size bytes, which is over 48 MiB" >&2 && exit 1; }
mv "$work/archive" "$build/gpu-kit.tar.xz"
echo "$build/gpu-kit.tar.xz: $((size >> 20)) MiB"
