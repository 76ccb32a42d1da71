#!/usr/bin/env python3
"""`make install` provides pkg-config and completion, and a source build names the packages that it lacks."""

import os
import pathlib
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import check, main

ROOT = pathlib.Path(__file__).resolve().parents[2]


def shell(script, folder, code=0):
    environment = {"PATH": f"{folder}/usr/bin:{os.environ['PATH']}", "ROOT": str(ROOT),
                   "PKG_CONFIG_PATH": f"{folder}/usr/lib/pkgconfig",
                   "XDG_CACHE_HOME": os.environ.get("XDG_CACHE_HOME") or str(pathlib.Path.home() / ".cache")}
    done = subprocess.run(["bash", "-ec", script], cwd=folder, env=environment, stdout=subprocess.PIPE,
                          stderr=subprocess.STDOUT, text=True, timeout=1200, check=False)
    check(done.returncode == code, f"{script}: exit code {done.returncode}: {done.stdout[-2000:]}")
    return done.stdout


def complete(folder, words):
    return shell(f""". usr/share/bash-completion/completions/diloco
        COMP_WORDS=({words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
        _diloco; echo "${{COMPREPLY[@]}}" """, folder).split()


def test_make_install(_build):
    with tempfile.TemporaryDirectory() as folder:
        shell('make -C "$ROOT" install DESTDIR="$PWD" PREFIX=/usr; cp "$ROOT/docs/examples/minimal.c" .', folder)
        version = shell("pkg-config --modversion diloco", folder)
        check(shell("diloco version", folder) == f"diloco {version}", version)
        shell("cc minimal.c $(pkg-config --cflags --libs diloco) -o shared", folder)
        check("usage: minimal" in shell("LD_LIBRARY_PATH=usr/lib ./shared", folder, 2), "shared library")
        shell("rm usr/lib/*.so*; cc minimal.c $(pkg-config --static --cflags --libs diloco) -o static", folder)
        check("usage: minimal" in shell("./static", folder, 2), "static library")
        for words, expected in (("diloco che", ["check", "checkpoint"]), ("kubectl-diloco dash", ["dashboard"]),
                                ("diloco run --resum", ["--resume"]), ("diloco sim --mt", ["--mtbi"]),
                                ("diloco run job.yaml -- python --res", [])):
            check(complete(folder, words) == expected, f"{words}: {complete(folder, words)}")


def test_missing_headers_name_their_packages(_build):
    with tempfile.TemporaryDirectory() as folder:
        shell("mkdir curl; echo '#define LIBCURL_VERSION_NUM 0x074400' > curl/curl.h; echo '#error' > yaml.h", folder)
        said = shell('CPATH=$PWD make -C "$ROOT" BUILD="$PWD/build"', folder, 2)
        check("apt-get install libcurl4-openssl-dev libyaml-dev\n" in said and "7.74 or newer" in said, said)
        for advice in ("dnf install libcurl-devel libyaml-devel ", "pkg-config libcurl yaml\n", "-f environment.yml"):
            check(advice in said, said)
        check("  CC " not in said, f"the build started: {said}")


def test_an_old_compiler_is_passed_over_or_refused(_build):
    with tempfile.TemporaryDirectory() as folder:
        # These two compile everything but C23. They leave this folder out of PATH, or ccache would call them again.
        shell(r"""mkdir -p usr/bin cache/diloco-release
            ln -s "$(command -v "$("$ROOT/release/find_compiler.sh")")" new
            printf '#!/bin/sh\ncase "$*" in *-std=gnu23*) exit 1; esac\nPATH="%s" exec %s "$@"\n' \
                "${PATH#*:}" "$(readlink new)" > usr/bin/gcc
            chmod +x usr/bin/gcc; cp usr/bin/gcc usr/bin/gcc-16""", folder)
        make = 'unset CC; PATH=$PWD/usr/bin:$PATH XDG_CACHE_HOME=$PWD/cache make -sC "$ROOT" BUILD="$PWD/build" '
        said = shell(make, folder, 2)
        check("'gcc' is too old" in said and "tests/deps.sh build" in said and "  CC " not in said, said)
        installed = f"{folder}/cache/diloco-release/gcc-16"
        shell(f"""printf '#!/bin/sh\\nPATH="%s" exec %s "$@"\\n' "${{PATH#*:}}" "$(readlink new)" > {installed}
            chmod +x {installed}""", folder)
        flags = shell(make + '"$PWD/build/flags"; cat build/flags', folder)
        check(flags.startswith(installed + " "), flags)
        said = shell(make + "CC=gcc", folder, 2)
        check("'gcc' is too old" in said, f"the compiler that the user named was replaced: {said}")


def test_the_users_compiler_flags_and_libraries_are_used(_build):
    with tempfile.TemporaryDirectory() as folder:
        shell(r"""mkdir -p usr/bin usr/include usr/lib/pkgconfig
            ln -s "$(command -v "$("$ROOT/release/find_compiler.sh")")" usr/bin/gcc
            echo 'int yaml_parser_parse(void) { return 0; }' | cc -shared -x c - -o usr/lib/libown.so
            printf 'Name: y\nDescription: y\nVersion: 1\nCflags: -I%s/include\nLibs: -L%s/lib -lown\n' \
                "$PWD/usr" "$PWD/usr" > usr/lib/pkgconfig/yaml-0.1.pc""", folder)
        commands = shell("""export CC=$PWD/usr/bin/gcc CFLAGS=-DMINE CPPFLAGS='-DNDEBUG -DOURS' LDFLAGS=-Wl,-O1
            make -sC "$ROOT" BUILD="$PWD/build" "$PWD/build/flags"; make -nC "$ROOT" BUILD="$PWD/build" """, folder)
        for target, words in (("obj/common/text/yaml.o", {"-DMINE", "-DOURS", f"-isystem{folder}/usr/include"}),
                              ("bin/diloco", {"-Wl,-O1", "-lown", f"-Wl,-rpath,{folder}/usr/lib"}),
                              ("lib/libdiloco.so", {"-Wl,-O1"})):
            command = next(line for line in commands.splitlines() if f"-o {folder}/build/{target} " in line).split()
            check(command[0] == f"{folder}/usr/bin/gcc" and words <= {*command} and "-DNDEBUG" not in command, command)


if __name__ == "__main__":
    main([test_make_install, test_the_users_compiler_flags_and_libraries_are_used,
          test_missing_headers_name_their_packages, test_an_old_compiler_is_passed_over_or_refused])
