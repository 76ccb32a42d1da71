#!/usr/bin/env bash
# Prints the compiler of a source build: CC if it is set, or else the first GCC here that compiles the project's C23.
#
#   find_compiler.sh              print it; `gcc` if there is none
#   find_compiler.sh --check      succeed if it compiles C23
#   find_compiler.sh --install    install conda-forge's GCC below ~/.cache, for systems whose own GCC is too old
set -euo pipefail
here=$(dirname "$0")
GCC=16
installed=${XDG_CACHE_HOME:-~/.cache}/diloco-release/gcc-$GCC

compiles_c23() { # compiles_c23 COMMAND: #embed is the last part of C23 that the compilers gained.
    $1 -std=gnu23 -E -x c - &> /dev/null <<< $'#ifndef __has_embed\n#error\n#endif'
}

choose() {
    local candidate
    [ -z "${CC:-}" ] || { echo "$CC" && return; }
    for candidate in gcc "gcc-$GCC" "$installed"; do
        ! compiles_c23 "$candidate" || { echo "$candidate" && return; }
    done
    echo gcc
}

install() {
    local machine platform=linux-64 folder
    machine=$(uname -m)
    [ "$machine" = x86_64 ] || platform=linux-$machine
    folder=$("$here/python.sh" "$here/conda_install.py" "gcc_impl_$platform" "$GCC")
    # With these specs, programs would load conda's zlib and zstd in place of the system's.
    rm -f "$folder"/lib/gcc/*/*/specs
    printf '#!/bin/sh\nexec "%s" --sysroot=/ "$@"\n' "$folder/bin/$machine-conda-linux-gnu-gcc" > "$installed.$$"
    chmod +x "$installed.$$"
    mv "$installed.$$" "$installed"
}

case ${1:-} in
    --check) compiles_c23 "$(choose)" ;;
    --install) install ;;
    *) choose ;;
esac
