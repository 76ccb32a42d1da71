#!/usr/bin/env bash
# Checks that the tools and headers for a source build are there, and says what to install if not. Reads CC and CFLAGS.
set -euo pipefail
read -ra compiler <<< "${CC:-gcc} ${CFLAGS:-}"
missing=() apt=() dnf=()

lack() { # lack WHAT APT-PACKAGE DNF-PACKAGE
    missing+=("$1") apt+=("$2") dnf+=("$3")
}

compiles() { # compiles HEADER CONDITION
    "${compiler[@]}" -isystem /usr/include/openblas -isystem /usr/share/include/llhttp -E -x c - &> /dev/null << END
#include <$1>
#if !($2)
#error too old
#endif
END
}

command -v make > /dev/null || lack make make make
command -v "${compiler[0]}" > /dev/null || lack "${compiler[0]}" gcc gcc
while read -r header debian fedora version condition; do
    compiles "$header" "${condition:-1}" || lack "$header${version:+ (version $version or newer)}" "$debian" "$fedora"
done << 'END'
stdio.h          libc6-dev            glibc-devel
cblas.h          libopenblas-dev      openblas-devel
cjson/cJSON.h    libcjson-dev         cjson-devel
curl/curl.h      libcurl4-openssl-dev libcurl-devel       7.85 LIBCURL_VERSION_NUM >= 0x075500
llhttp.h         node-llhttp          llhttp-devel        8.1  LLHTTP_VERSION_MAJOR * 100 + LLHTTP_VERSION_MINOR >= 801
lws_config.h     libwebsockets-dev    libwebsockets-devel 4.1  LWS_LIBRARY_VERSION_NUMBER >= 4001000
lzma.h           liblzma-dev          xz-devel
openssl/ssl.h    libssl-dev           openssl-devel       3.0  OPENSSL_VERSION_MAJOR >= 3
sqlite3.h        libsqlite3-dev       sqlite-devel
xxhash.h         libxxhash-dev        xxhash-devel
yaml.h           libyaml-dev          libyaml-devel
zlib.h           zlib1g-dev           zlib-devel
zstd.h           libzstd-dev          libzstd-devel
END
# Only some builds of libwebsockets include this header.
compiles libwebsockets.h 1 || compiles sys/capability.h 1 || lack sys/capability.h libcap-dev libcap-devel

if [ ${#missing[@]} -gt 0 ]; then
    exec >&2
    echo "Building diloco from source needs the following, which this machine lacks:"
    printf '  %s\n' "${missing[@]}"
    echo "Debian, Ubuntu:  sudo apt-get install ${apt[*]}"
    echo "Fedora:          sudo dnf install ${dnf[*]}"
    echo "Without root, or if those packages are too old, run 'make wheel' on another machine and install the wheel."
    exit 1
fi
