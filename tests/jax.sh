#!/usr/bin/env bash
# Prints the path of a Python that has JAX, Flax, Optax, Grain and Orbax, and no PyTorch, for tests: jax.sh [oldest]
#
# The environment is made from PyPI in build/venv-jax when it is missing, and kept between runs (0.9 GB). It has no
# accelerator plugin. With `oldest`, it has the oldest supported JAX, and is in build/venv-jax-oldest.
set -euo pipefail
cd "$(dirname "$0")/.."
venv=$PWD/build/venv-jax${1:+-$1}
case ${1:-} in
    '') packages=(jax==0.12.2 jaxlib==0.12.2 flax==0.12.13) ;;
    oldest) packages=(jax==0.10.2 jaxlib==0.10.2 flax==0.12.8) ;;
    *) echo "usage: jax.sh [oldest]" >&2 && exit 2 ;;
esac
packages+=(optax==0.2.9 grain==0.2.19 orbax-checkpoint==0.12.13)
version=$(cat .python-version) # Grain has no build for a newer one.
mkdir -p build
exec 9> "$venv.lock" # Tests run side by side, and one of them makes it.
flock 9
if [ "$(cat "$venv/packages" 2> /dev/null)" != "$version ${packages[*]}" ]; then
    echo "making $venv (${packages[*]} from PyPI)" >&2
    python=$(tests/find_python.sh "$version")
    "$python" -m venv --clear "$venv" >&2
    # Compiling all modules takes as long as installing them, and few are ever imported.
    "$venv/bin/pip" install --quiet --disable-pip-version-check --no-cache-dir --no-compile "${packages[@]}" >&2
    JAX_PLATFORMS=cpu PYTHONDONTWRITEBYTECODE='' "$venv/bin/python" -c 'import flax.linen, flax.nnx, grain, optax' >&2
    echo "$version ${packages[*]}" > "$venv/packages"
fi
echo "$venv/bin/python"
