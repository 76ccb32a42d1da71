#!/usr/bin/env bash
# Finds the libraries of a source build by compiling and linking against them, and says what to install if some are missing.
#
#   check_build_deps.sh           check only
#   check_build_deps.sh FOLDER    also download llhttp and cJSON if needed, and write the result there for the Makefile
#   check_build_deps.sh --apt     print the packages that apt should install
#
# Reads CC, CPPFLAGS, CFLAGS, LDFLAGS, PKG_CONFIG and pkg-config's own variables.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
CC=$(bash "$here/find_compiler.sh")
read -ra compiler <<< "$CC ${CPPFLAGS:-} ${CFLAGS:-}"
pkg_config=${PKG_CONFIG:-pkg-config}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
missing=() apt=() dnf=() conda=() downloads=() download_apt=()
declare -A cflags libs sources

libraries() { # pkg-config module, header, a function, -l names, packages of apt, dnf and conda, oldest version, its test
    cat << 'END'
libc          stdio.h         puts               m,dl       libc6-dev                    glibc-devel                      sysroot_linux-64     2.28   __GLIBC_MINOR__ >= 28 || !defined __GLIBC__
openssl       openssl/ssl.h   SSL_new            ssl,crypto libssl-dev                   openssl-devel                    openssl              3.0    OPENSSL_VERSION_MAJOR >= 3
libcurl       curl/curl.h     curl_easy_init     curl       libcurl4-openssl-dev         libcurl-devel                    libcurl              7.74   LIBCURL_VERSION_NUM >= 0x074a00
libwebsockets libwebsockets.h lws_service        websockets libwebsockets-dev,libcap-dev libwebsockets-devel,libcap-devel libwebsockets,libcap 4.0    LWS_LIBRARY_VERSION_MAJOR >= 4
openblas      cblas.h         openblas_get_config openblas  libopenblas-dev              openblas-devel                   openblas
sqlite3       sqlite3.h       sqlite3_open       sqlite3    libsqlite3-dev               sqlite-devel                     libsqlite            3.34   SQLITE_VERSION_NUMBER >= 3034000
libxxhash     xxhash.h        main               ,          libxxhash-dev                xxhash-devel                     xxhash               0.8    XXH_VERSION_NUMBER >= 800
yaml-0.1      yaml.h          yaml_parser_parse  yaml       libyaml-dev                  libyaml-devel                    yaml
zlib          zlib.h          inflate            z          zlib1g-dev                   zlib-devel                       zlib
libzstd       zstd.h          ZSTD_DCtx_reset    zstd       libzstd-dev                  libzstd-devel                    zstd
liblzma       lzma.h          lzma_code          lzma       liblzma-dev                  xz-devel                         liblzma-devel
libcjson      cjson/cJSON.h   cJSON_ParseWithLength cjson   libcjson-dev                 cjson-devel                      pip
libllhttp     llhttp.h        llhttp_init        llhttp     libllhttp-dev                llhttp-devel                     pip                  8.1    LLHTTP_VERSION_MAJOR * 100 + LLHTTP_VERSION_MINOR >= 801
END
}

lack() { # lack WHAT APT-PACKAGES DNF-PACKAGES CONDA-PACKAGES
    missing+=("$1") apt+=("${2//,/ }") dnf+=("${3//,/ }") conda+=("${4//,/ }")
}

try() { # try MODULE CFLAGS LIBS: keeps the flags if probe.c builds with them.
    # shellcheck disable=SC2086 # These are lists of flags. libwebsockets.h includes OpenSSL's headers.
    "${compiler[@]}" -w ${cflags[openssl]:-} $2 "$work/probe.c" -o "$work/probe" -pthread ${LDFLAGS:-} $3 &> /dev/null || return
    cflags[$1]=$2 libs[$1]=$3
}

try_pkg_config() { # try_pkg_config MODULE
    local flag compile='' link=''
    "$pkg_config" --exists "$1" 2> /dev/null || return
    for flag in $("$pkg_config" --cflags "$1"); do
        compile+=" ${flag/#-I/-isystem}" # Our warnings do not apply to their headers.
    done
    for flag in $("$pkg_config" --libs "$1"); do
        link+=" $flag"
        [[ $flag != -L* || $flag == -L/usr/lib* ]] || link+=" -Wl,-rpath,${flag#-L}"
    done
    try "$1" "$compile" "$link"
}

# A library that pkg-config finds outside the system's folders was put on its path on purpose, so it comes first.
find_library() { # find_library MODULE NAMES
    local name plain=''
    for name in ${2//,/ }; do plain+=" -l$name"; done
    case $("$pkg_config" --variable=pcfiledir "$1" 2> /dev/null) in
        '' | /usr/lib* | /usr/share/*) try "$1" '' "$plain" || try_pkg_config "$1" ;;
        *) try_pkg_config "$1" || try "$1" '' "$plain" ;;
    esac
}

find_elsewhere() { # find_elsewhere MODULE
    case $1 in
        openblas) try "$1" '-isystem /usr/include/openblas' -lopenblas ;; # Fedora and RHEL
        libllhttp) # Debian 12 packages only the sources.
            [ -e /usr/share/llhttp/llhttp.c ] && try "$1" '-isystem /usr/share/include/llhttp' -fsyntax-only &&
                libs[$1]='' sources[$1]=/usr/share/llhttp
            ;;
        *) false ;;
    esac
}

llhttp_apt_package() { # Prints nothing if the distribution has no usable one.
    if grep -qsx VERSION_CODENAME=bookworm /etc/os-release; then
        echo node-llhttp
    elif [ -n "$(apt-cache madison libllhttp-dev 2> /dev/null)" ]; then
        echo libllhttp-dev
    fi
}

find_all() {
    local module header function names debian fedora forge version condition
    command -v make > /dev/null || lack make make make make
    command -v "${compiler[0]}" > /dev/null || lack "${compiler[0]}" gcc gcc gcc,binutils
    while read -r module header function names debian fedora forge version condition; do
        printf '#include <%s>\n#if !(%s)\n#error\n#endif\nint main(void) { void *volatile f = (void *)%s; return !f; }\n' \
            "$header" "${condition:-1}" "$function" > "$work/probe.c"
        if find_library "$module" "$names" || find_elsewhere "$module"; then
            continue
        fi
        [ "$module" != libllhttp ] || debian=$(llhttp_apt_package)
        if [ "$forge" = pip ] && bash "$here/fetch_sources.sh" --possible 2> /dev/null; then
            downloads+=("$module") download_apt+=("$debian")
        else
            lack "$header${version:+ (version $version or newer)}" "${debian:-python3-pip}" "$fedora" "$forge"
        fi
    done < <(libraries)
}

# The distribution's llhttp and cJSON get its security updates, but they alone are no reason to ask for a password.
print_apt_packages() {
    if [ ${#missing[@]} -gt 0 ] || { [ "$(id -u)" -eq 0 ] && [ -z "${CONDA_PREFIX:-}" ]; }; then
        xargs -r <<< "${apt[*]} ${download_apt[*]}"
    fi
}

advise() {
    echo "Building diloco from source needs the following, which '${compiler[0]}' cannot find or link:"
    printf '  %s\n' "${missing[@]}"
    echo "Debian, Ubuntu:  sudo apt-get install $(print_apt_packages)"
    echo "Fedora, RHEL:    sudo dnf install ${dnf[*]}    # RHEL needs the EPEL and CRB repositories"
    echo "conda:           conda install -c conda-forge pkg-config ${conda[*]}"
    echo "Without root, or if those packages are too old, build in the conda environment (docs/install.md):"
    echo "  conda env create -f environment.yml && conda activate diloco"
}

advise_compiler() {
    echo "Building diloco from source needs a compiler for C23, such as GCC 16, and '$CC' is too old. Do one of these:"
    echo "  - Name a newer compiler in CC."
    echo "  - Leave CC unset, and run 'tests/deps.sh build', which installs GCC 16 below ~/.cache."
    echo "  - Build in the conda environment: conda env create -f environment.yml && conda activate diloco"
}

put() { # put FILE TEXT: an unchanged file keeps its time, so that make rebuilds nothing.
    if [ ! -e "$1" ] || [ "$(cat "$1")" != "$2" ]; then
        echo "$2" > "$1.$$"
        mv "$1.$$" "$1"
    fi
}

write_result() { # write_result FOLDER
    local module name all_cflags='' all_libs=''
    mkdir -p "$1"
    for module in "${downloads[@]}"; do
        sources[$module]=$(bash "$here/fetch_sources.sh" "$module" "$1")
        cflags[$module]="-isystem ${sources[$module]}" libs[$module]=''
    done
    for module in $(libraries | cut -d ' ' -f 1); do
        [ "$module" = libllhttp ] || all_cflags+=" ${cflags[$module]}"
        all_libs="${libs[$module]} $all_libs"
    done
    put "$1/cflags" "$all_cflags"
    put "$1/libs" "$all_libs"
    put "$1/openssl-libs" "${libs[openssl]}"
    put "$1/llhttp-cflags" "${cflags[libllhttp]}"
    put "$1/llhttp-libs" "${libs[libllhttp]}"
    # The Makefile always compiles these four files. They are empty where the system has the library.
    for name in llhttp api http; do
        put "$1/$name.c" "${sources[libllhttp]:+#include \"${sources[libllhttp]}/$name.c\"}"
    done
    put "$1/cJSON.c" "${sources[libcjson]:+#include \"${sources[libcjson]}/cjson/cJSON.c\"}"
}

find_all
if [ "${1:-}" = --apt ]; then
    print_apt_packages
elif [ ${#missing[@]} -gt 0 ]; then
    advise >&2
    exit 1
elif ! CC=$CC bash "$here/find_compiler.sh" --check; then
    advise_compiler >&2
    exit 1
elif [ $# -gt 0 ]; then
    write_result "$1"
fi
