#!/usr/bin/env bash
# Plants one fault for each gate in a copy of the tree and expects the gate to turn red, and to be green without it.
set -u
here=$(cd "$(dirname "$0")" && pwd)
repository=$(cd "$here/../.." && pwd)
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
passed=0
failed=0

expect() { # expect GREEN|RED WHAT COMMAND...
    local wanted=$1 what=$2 got
    shift 2
    if "$@" > "$copy/.log" 2>&1; then got=GREEN; else got=RED; fi
    if [ "$got" = "$wanted" ]; then
        passed=$((passed + 1))
        echo "  ok   $what: $got"
    else
        failed=$((failed + 1))
        echo "  FAIL $what: expected $wanted, got $got"
        tail -n 20 "$copy/.log"
    fi
}
gate() { # gate NAME [FILE]: in the copy
    LINT_ROOT=$copy LINT_FILES=${2:-} "$here/lint.sh" "$1"
}

cd "$repository" || exit 2
git ls-files -z --cached --others --exclude-standard |
    tar --null --files-from=- --ignore-failed-read -c 2> /dev/null | tar -x -C "$copy"
file=common/planted.c
good='#include "common/planted.h"

int dl_planted(int x)
{
    return x + 1;
}'
plant() { printf '%s\n' "$1" > "$copy/$file"; }
printf '#ifndef DL_PLANTED_H\n#define DL_PLANTED_H\nint dl_planted(int x);\n#endif\n' > "$copy/common/planted.h"

for name in format cppcheck tidy; do
    plant "$good"
    expect GREEN "$name without a fault" gate "$name" "$file"
done
plant 'int   dl_planted( int x ){return x;}'
expect RED "format: misplaced spaces" gate format "$file"
plant 'int dl_planted(int x);
int dl_planted(int x)
{
    int values[4] = {0};
    return values[4] + x;
}'
expect RED "cppcheck: index out of bounds" gate cppcheck "$file"
plant 'int dl_planted(int x);
int dl_planted(int x)
{
    int *p = 0;
    if (x > 3) {
        return *p;
    }
    return sizeof(p) / sizeof(*p);
}'
expect RED "tidy: null dereference" gate tidy "$file"
plant "$good"
expect GREEN "layers without a fault" gate layers
plant '#include "syncer/core/core.h"'
expect RED "layers: common includes syncer" gate layers
plant '#embed "syncer/README.md"'
expect RED "layers: common embeds a file of the syncer" gate layers
plant "$good"
expect GREEN "banned without a fault" gate banned
plant '#include <string.h>
void dl_planted(char *to, const char *from);
void dl_planted(char *to, const char *from)
{
    strcpy(to, from);
}'
expect RED "banned: strcpy" gate banned
plant 'unsigned dl_planted(struct dl_rng *rng);
unsigned dl_planted(struct dl_rng *rng)
{
    return DL_MAX(1u, (unsigned)dl_rng_below(rng, 3));
}'
expect RED "banned: a draw that is drawn twice" gate banned
rm "$copy/$file"
expect GREEN "headers without a fault" gate headers common/planted.h
printf 'size_t dl_planted(uint32_t x);\n' > "$copy/common/planted.h"
expect RED "headers: types that nobody declared" gate headers common/planted.h
rm "$copy/common/planted.h"
expect GREEN "shell without a fault" gate shell
printf 'if then fi\n' > "$copy/tests/planted.sh"
expect RED "shell: does not parse" gate shell
rm "$copy/tests/planted.sh"
expect GREEN "documents without a fault" gate documents
for fault in 'See [x](nowhere.md).' 'See [x](#nowhere).' 'See `syncer/nowhere.c`.' 'Type `make nowhere`.' 'Type `diloco run --nowhere`.' \
    'Set DILOCO_NOWHERE.' 'Watch diloco_nowhere_total.'; do
    printf '# Planted\n\n%s\n' "$fault" > "$copy/docs/planted.md"
    expect RED "documents: $fault" gate documents
done
rm "$copy/docs/planted.md"
printf '\n## 0.0.2 (2020-01-01)\n\nType `make nowhere`.\n' >> "$copy/CHANGELOG.md"
expect GREEN "documents: an earlier release's command in the changelog" gate documents
printf '\n## Unreleased\n\nType `make nowhere`.\n' >> "$copy/CHANGELOG.md"
expect RED "documents: a missing command in the changelog's next release" gate documents
cp "$here/../../CHANGELOG.md" "$copy/"
expect GREEN "results without a fault" gate results
sed -i -E 's/[0-9.]+ % against/999 % against/' "$copy/README.md"
expect RED "results: a figure in the README differs" gate results
cp README.md "$copy/"
expect GREEN "version without a fault" gate version
sed -i -E 's/^(\| [0-9.]+ \|) This one (\| [0-9]+ \|) [0-9]+ \|$/\1 `0000000` \2 1 |\n&/' "$copy/docs/compatibility.md"
expect RED "version: a new schema keeps a released number" gate version
cp docs/compatibility.md "$copy/docs/"
opening='/* Shows that a file whose words are in order passes. */'
words() { # words GREEN|RED WHAT TEXT: a file of tests/ with this text
    printf '%s\n' "$3" > "$copy/tests/planted.c"
    expect "$1" "words: $2" gate words
    rm "$copy/tests/planted.c"
}
words GREEN "without a fault" "$opening"
words RED "a file that does not say what it is for" 'int planted;'
words RED "a code from a private list" "$opening
int planted; /* K7: as often as that. */"
words RED "a test that is named after a code" "$opening
void test_k7_status(void);"
words RED "a case that is named after a code" "$opening
const char *planted = \"K7 status\";"
words RED "a comment beyond the last column" "$opening
/* $(printf 'word %.0s' {1..25})*/"
words RED "a comment that does not say who is meant" "$opening
int planted; /* Of the last one. */"
planted_script() { # planted_script GATE FILE TEXT: runs the gate on a tree that holds only this file
    rm -rf "$copy/build/scripts"/{tests,worker}
    mkdir -p "$copy/build/scripts/$(dirname "$2")"
    printf '%b\n' "$3" > "$copy/build/scripts/$2"
    LINT_QUICK=1 LINT_ROOT=$copy/build/scripts "$here/lint.sh" "$1"
}
expect GREEN "ruff without a fault" planted_script ruff tests/planted.py 'print(1)'
expect RED "ruff: unused import in a new test" planted_script ruff tests/planted.py 'import os'
expect GREEN "ruff: an exempt file" planted_script ruff tests/lint/wrap.py 'import os'
expect GREEN "mypy without a fault" planted_script mypy worker/planted.py 'def f(x: int) -> int: return x'
expect RED "mypy: wrong type" planted_script mypy worker/planted.py 'def f(x: str) -> float: return x'
expect RED "mypy: no annotations" planted_script mypy worker/planted.py 'def f(x): return x'
expect GREEN "mypy: tests need no annotations" planted_script mypy tests/planted.py 'def f(x): return x'
expect GREEN "shellcheck without a fault" planted_script shellcheck tests/planted.sh '#!/bin/sh\nls "$1"'
expect RED "shellcheck: unquoted argument" planted_script shellcheck tests/planted.sh '#!/bin/sh\nls $1'
mkdir "$copy/empty"
mkdir -p "$copy/upward/syncer/server"
echo '#include "syncer/server/rounds.h"' > "$copy/upward/syncer/server/conn.c"
expect RED "layers: a server module includes a higher one" "$here/layers.py" "$copy/upward"
printf '#include <stdio.h>\nserver->lifetime->ended = true;\n' > "$copy/upward/syncer/server/conn.c"
expect RED "layers: a server module writes the state of another" "$here/layers.py" "$copy/upward"
mkdir -p "$copy/link/worker/link/core"
printf '#include <stdio.h>\nlink->boundary.step++;\n' > "$copy/link/worker/link/core/step.c"
expect GREEN "layers: a link module writes its own state" "$here/layers.py" "$copy/link"
cp "$copy/link/worker/link/core/"{step,send}.c
expect RED "layers: a link module writes the state of another" "$here/layers.py" "$copy/link"
mkdir -p "$copy/owned/cli/supervisor"
printf '#include <stdio.h>\ns->demand->replicas = 0;\n' > "$copy/owned/cli/supervisor/watch.c"
expect RED "layers: a module of the supervisor writes the state of another" "$here/layers.py" "$copy/owned"
mkdir -p "$copy/planner/operator/reconcile"
cp operator/reconcile/plan_state.h "$copy/planner/operator/reconcile"
echo 'slot->life.reason = 0;' > "$copy/planner/operator/reconcile/plan_slot.c"
expect GREEN "layers: a planner module writes its own state" "$here/layers.py" "$copy/planner"
cp "$copy/planner/operator/reconcile/"plan_{slot,pools}.c
expect RED "layers: a planner module writes the state of another" "$here/layers.py" "$copy/planner"
planted_import() { # planted_import MODULE STATEMENT
    rm -rf "$copy/imports" && mkdir -p "$copy/imports/worker" && cp -r worker/python "$copy/imports/worker" &&
        echo "$2" >> "$copy/imports/worker/python/diloco/$1" && "$here/python_layers.py" "$copy/imports"
}
expect GREEN "python layers without a fault" planted_import _core/job.py 'import json'
expect RED "python layers: a private name of PyTorch" planted_import ranks.py 'dist._world'
expect RED "python layers: the core imports PyTorch" planted_import _core/job.py 'import torch'
expect RED "python layers: an import from a higher layer" planted_import _exchange/codec.py 'from .._state import pace'
expect RED "python layers: a cycle inside a layer" planted_import _core/library.py 'from . import job'
expect RED "python layers: looked at nothing" "$here/python_layers.py" "$copy/empty"
expect RED "layers: looked at nothing" "$here/layers.py" "$copy/empty"
expect RED "banned: looked at nothing" "$here/banned.py" "$copy/empty"
expect RED "documents: looked at nothing" "$here/documents.py" "$copy/empty"
expect RED "words: looked at nothing" "$here/words.py" "$copy/empty"

sanitized() { # sanitized NAME CODE
    printf '%s\n' "$2" > "$copy/planted-$1.c"
    gcc -g -O1 -pthread -fsanitize="$1" -fno-sanitize-recover=all -o "$copy/planted-$1" "$copy/planted-$1.c" || return 0
    "$copy/planted-$1"
}
clean='#include <stdlib.h>
int main(int argc, char **argv) { (void)argv; int *p = malloc(4); *p = argc; int x = *p; free(p); return x - argc; }'
for name in address undefined thread; do
    expect GREEN "$name sanitizer without a fault" sanitized "$name" "$clean"
done
expect RED "address sanitizer: use after free" sanitized address '#include <stdlib.h>
int main(int argc, char **argv) { (void)argv; int *p = malloc(4); *p = argc; free(p); return *(volatile int *)p > 100; }'
expect RED "undefined sanitizer: shift too far" sanitized undefined \
    'int main(int argc, char **argv) { (void)argv; return (1 << (argc + 40)) == 77; }'
expect RED "thread sanitizer: data race" sanitized thread '#include <pthread.h>
static int x;
static void *run(void *p) { for (int i = 0; i < 100000; i++) { x++; } return p; }
int main(void) { pthread_t t; pthread_create(&t, 0, run, 0); run(0); pthread_join(t, 0); return 0; }'

# make fuzz finds an overflow behind eight bytes that have to be right.
fuzzed() { # fuzzed SIZE: a target that has room for so many bytes
    mkdir -p "$copy/targets"
    printf '%s\n' '#include <stdint.h>' '#include <string.h>' 'int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)' \
        "{ char room[$1]; if (size > 12 && memcmp(data, \"DLC1\\5\\6\\7\\10\", 8) == 0) { memcpy(room, data, size > 100 ? 100 : size); }" \
        'return 0 * ((volatile char *)room)[0]; }' > "$copy/target.c"
    clang-22 -g -O1 -w -fsanitize=fuzzer,address -o "$copy/targets/planted" "$copy/target.c" &&
        tests/fuzz/run.py --build "$copy" --minutes 0.2 planted
}
expect GREEN "fuzz without a fault" fuzzed 100
expect RED "fuzz: overflow" fuzzed 12

# A unit test program that asserts nothing, or fails, makes the runner fail.
printf '#!/bin/sh\nexit 1\n' > "$copy/failing"
printf '#!/bin/sh\nexit 0\n' > "$copy/passing"
chmod +x "$copy/failing" "$copy/passing"
expect GREEN "unit runner: all pass" tests/run_unit.sh "$copy" "$copy/passing"
expect RED "unit runner: one fails" tests/run_unit.sh "$copy" "$copy/passing" "$copy/failing"
expect RED "unit runner: nothing ran" tests/run_unit.sh "$copy"

echo "lint-selftest: $passed passed, $failed failed"
[ "$failed" -eq 0 ] && [ "$passed" -gt 0 ]
