#!/usr/bin/env bash
# The gates of `make lint`: lint.sh [GATE...] (default: all). Environment: LINT_ROOT (default: the repository),
# LINT_FILES (only these files, for the gates that look at files),
# LINT_DEEP=1 (the static analyzer's full search), LINT_QUICK=1 (mypy without PyTorch's types).
set -u
here=$(cd "$(dirname "$0")" && pwd)
root=${LINT_ROOT:-$(cd "$here/../.." && pwd)}
cd "$root" || exit 2

INCLUDES=(-I. -Iworker/link -D_GNU_SOURCE)
files() { # files PATTERN: all in the tree but what is built
    find -- * -name build -prune -o -name "$1" -print | LC_ALL=C sort
}
sources() {
    if [ -n "${LINT_FILES:-}" ]; then
        tr ' ' '\n' <<< "$LINT_FILES"
    else
        files '*.c'
    fi
}
headers() {
    if [ -n "${LINT_FILES:-}" ]; then
        tr -s " " "\n" <<< "$LINT_FILES" | grep .
    else
        files '*.h'
    fi
}

gate_format() {
    { sources; headers; } | LC_ALL=C sort -u | xargs clang-format --dry-run -Werror
}
gate_layers() { python3 "$here/layers.py" "$root" && python3 "$here/python_layers.py" "$root"; }
gate_banned() { python3 "$here/banned.py" "$root"; }
gate_documents() { python3 "$here/documents.py" "$root"; }
gate_results() { python3 "$here/../bench/results_page.py" --check "$root"; }
gate_version() { python3 release/version.py; }
gate_words() { python3 "$here/words.py" "$root"; }
gate_headers() { # Each header compiles alone. Users include the public one from C++ and from older standards too.
    local failed=0 count=0 header standard
    while read -r header; do
        count=$((count + 1))
        gcc -std=gnu23 -Wall -Wextra -Werror "${INCLUDES[@]}" -fsyntax-only -x c - <<< "#include \"$header\"" || failed=1
    done < <(headers)
    if [ -z "${LINT_FILES:-}" ]; then
        for standard in c11 c++17 c++23; do
            gcc -std=$standard -Wall -Wextra -Werror -I. -fsyntax-only -x "${standard%??}" - <<< '#include "worker/link/diloco.h"' || failed=1
        done
    fi
    [ "$count" -gt 0 ] && [ "$failed" -eq 0 ]
}
gate_cppcheck() {
    # shellcheck disable=SC2046
    cppcheck --quiet --std=c11 --enable=warning,portability,performance --inline-suppr --error-exitcode=1 -j 2 \
        --suppress=missingIncludeSystem --suppress=normalCheckLevelMaxBranches --suppressions-list="$here/cppcheck.txt" \
        "${INCLUDES[@]}" $(sources)
}
# A file that clang-tidy has found nothing in is not looked at again before it, a header of it, the checks or clang-tidy
# itself change: the name of an empty file in this folder is the hash of all of them.
export tidy_passed=${XDG_CACHE_HOME:-$HOME/.cache}/diloco-tidy
tidy_one() {
    # tidy_one FILE ARGUMENT...: the arguments go to clang-tidy. `--`: flags stand here, there is no
    # database to look for.
    local file=$1 flags=(-std=gnu23 -I. --embed-dir=. -Iworker/link -isystem /usr/share/include/llhttp -D_GNU_SOURCE) key
    shift
    # A ninth of the analyzer's default budget per function reaches as many blocks, in a third of the time.
    local budget=(-Xclang -analyzer-config -Xclang max-nodes=25000)
    [ -z "${LINT_DEEP:-}" ] || budget=()
    key=$({ echo "$tidy_version" "$@" "${budget[@]}"; cat "$tidy_config"; gcc "${flags[@]}" -E -C -dD "$file" 2> /dev/null; } | sha256sum | cut -d ' ' -f 1)
    if [ -e "$tidy_passed/$key" ]; then
        touch "$tidy_passed/$key"
    else
        clang-tidy-22 --quiet --warnings-as-errors='*' --config-file="$tidy_config" "$@" "$file" -- "${flags[@]}" "${budget[@]}" &&
            touch "$tidy_passed/$key"
    fi
}
export -f tidy_one
run_tidy() { # The files of standard input; more arguments go to clang-tidy.
    xargs -r -P "$(nproc)" -I FILE bash -c 'tidy_one "$@"' tidy_one FILE "$@"
}
gate_tidy() {
    local status=0
    export tidy_config=$here/clang-tidy.yaml tidy_version
    tidy_version=$(clang-tidy-22 --version | md5sum)
    local -x GLIBC_TUNABLES=glibc.malloc.hugetlb=1:glibc.malloc.top_pad=67108864 # Huge pages speed the analyzer up.
    mkdir -p "$tidy_passed"
    find "$tidy_passed" -type f -mtime +30 -delete
    sources | grep -v '^tests/' | run_tidy || status=1
    # The analyser does not know that CUnit's fatal assertions end a test, nor what was zeroed before it is compared.
    local off=-clang-analyzer-core.NullDereference,-clang-analyzer-core.NonNullParamChecker,-bugprone-suspicious-memory-comparison
    # Tests may run shell commands, and leave the errors of realloc and rewind unchecked.
    off+=,-bugprone-command-processor,-bugprone-suspicious-realloc-usage,-bugprone-unsafe-functions,-clang-analyzer-unix.Errno
    sources | grep '^tests/' | run_tidy --checks="$off" || status=1
    return $status
}
gate_shell() { # Scripts parse, and say what runs them.
    local script failed=0 count=0
    for script in .ci/run tests/*.sh tests/*/*.sh; do
        [ -e "$script" ] || continue
        count=$((count + 1))
        bash -n "$script" || failed=1
        [ "$(head -c 3 "$script")" = '#!/' ] || { echo "$script: does not say what runs it (#!)"; failed=1; }
    done
    [ "$count" -gt 0 ] && [ "$failed" -eq 0 ]
}
new_files() { files "$1" | grep -vxFf "$here/exempt.txt"; } # new_files PATTERN
python_linters() { # Installs ruff and mypy on first use, and sets `linters` to their folder.
    local packages=(ruff==0.17.8 mypy==2.5.0) venv
    venv=${XDG_CACHE_HOME:-$HOME/.cache}/diloco-lint
    linters=$venv/bin
    [ "$(cat "$venv/packages" 2> /dev/null)" = "${packages[*]}" ] && return
    python3 -m venv --clear "$venv" && "$linters/pip" install --quiet "${packages[@]}" && echo "${packages[*]}" > "$venv/packages"
}
gate_ruff() {
    python_linters && new_files '*.py' | xargs -r "$linters/ruff" check --no-cache --output-format concise --config "$here/ruff.toml"
}
gate_mypy() {
    local python options=(--config-file "$here/mypy.ini")
    if [ -z "${LINT_QUICK:-}" ]; then
        python=$("$here/../pytorch.sh") || return
        options+=(--python-executable "$python")
    fi
    python_linters && new_files '*.py' | grep -v '^tests/' | xargs -r "$linters/mypy" "${options[@]}"
}
gate_shellcheck() { { new_files '*.sh'; new_files '*.bash'; } | xargs -r shellcheck --external-sources; }

gates=("$@")
[ ${#gates[@]} -gt 0 ] || gates=(format layers banned documents results version words headers shell ruff mypy shellcheck cppcheck tidy)
status=0
log=$(mktemp)
trap 'rm -f "$log"' EXIT
for gate in "${gates[@]}"; do
    if "gate_$gate" > "$log" 2>&1; then
        echo "  ok   $gate"
    else
        echo "  FAIL $gate"
        tail -n 60 "$log"
        status=1
    fi
done
exit $status
