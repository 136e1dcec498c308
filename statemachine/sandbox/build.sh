#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# build.sh FOLDER native|sandbox FLAGS SOURCE... - the compilers' part of `lockstep machine build`.
# FOLDER has the headers in lockstep/ and this folder's files in sandbox/. The result is FOLDER/machine.so, or a sentence
# for the user in FOLDER/why. Neither FOLDER's name nor the current folder's name may get into the result.
# shellcheck disable=SC2086 # lists of flags are split into words on purpose
set -eu
work=$(cd "$1" && pwd) mode=$2 flags=$3
shift 3
exec >&2

rustc=/usr/bin/rustc # the objects of a newer rustc, as from rustup, do not fit Debian's linker
wasm=--target=wasm32-wasi
shared='-O2 -fPIC -fvisibility=hidden -ffp-contract=off'

refuse() {
    printf '%s' "$*" >"$work/why"
    exit 2
}

language_of() {
    case $1 in
    *.c) echo c ;;
    *.cpp | *.cc | *.cxx) echo cxx ;;
    *.rs) echo rust ;;
    *) refuse "$1 is no source; name files that end in .c, .cpp, .cc or .rs" ;;
    esac
}

# ---- tools ----

# Columns: the mode and the language that need a Debian package, its name, and a command or a file of the package.
needs="
native  c    gcc                       cc
native  cxx  g++                       c++
sandbox c    gcc                       cc
sandbox c    clang-14                  clang-14
sandbox c    lld-14                    wasm-ld-14
sandbox c    wabt                      wasm2c
sandbox c    wasi-libc                 /usr/lib/wasm32-wasi/libc.a
sandbox c    libclang-rt-14-dev-wasm32 /usr/lib/llvm-14/lib/clang/14.0.6/lib/wasi
sandbox cxx  libc++-14-dev-wasm32      /usr/lib/wasm32-wasi/libc++.a
sandbox cxx  libc++abi-14-dev-wasm32   /usr/lib/wasm32-wasi/libc++abi.a
sandbox rust rustc                     $rustc
sandbox rust libstd-rust-dev-wasm32    /usr/lib/rustlib/wasm32-unknown-unknown"

uses() {
    case " $languages " in *" $1 "*) ;; *) return 1 ;; esac
}

is_there() {
    case $1 in /*) [ -e "$1" ] ;; *) command -v "$1" >/dev/null ;; esac
}

check_tools() {
    missing=$(echo "$needs" | while read -r for_mode language package proof; do
        if [ "$for_mode" = "$mode" ] && uses "$language" && ! is_there "$proof"; then printf ' %s' "$package"; fi
    done)
    [ -z "$missing" ] || refuse "tools for a $mode build are missing; install them with: sudo apt install$missing"
    # add_checks() depends on the exact text that wasm2c writes.
    [ "$mode" = native ] || [ "$(wasm2c --version)" = 1.0.32 ] ||
        refuse "the sandbox needs wasm2c 1.0.32, as in Debian 12, not $(wasm2c --version); install that, or add --native"
}

# ---- compile_MODE_LANGUAGE SOURCE -o OBJECT ----

compile() {
    "$@" -c -Wall -Werror=date-time -I"$work" -ffile-prefix-map="$PWD"=. -ffile-prefix-map="$work"=. $flags
}

# The optimiser may not remove an endless loop or the use of NULL: both shall be faults.
compile_guest() {
    compile clang-14 $wasm -O2 -fno-finite-loops -fno-delete-null-pointer-checks \
        -fsanitize=array-bounds,integer-divide-by-zero -fsanitize-minimal-runtime -fno-sanitize-recover=all "$@"
}

compile_native_c() { compile cc $shared -g -Werror=implicit-function-declaration "$@"; }
compile_native_cxx() { compile c++ $shared -g -std=gnu++20 "$@"; }
compile_native_rust() { refuse "Rust is built only for the sandbox; leave out --native"; }
compile_sandbox_c() { compile_guest -Werror=implicit-function-declaration "$@"; }
compile_sandbox_cxx() { compile_guest --driver-mode=g++ -std=gnu++20 -fno-exceptions -fno-c++-static-destructors "$@"; }

compile_sandbox_rust() {
    rust='--edition 2021 --target wasm32-unknown-unknown -O -C overflow-checks -C codegen-units=1'
    $rustc $rust --remap-path-prefix "$PWD"=. --remap-path-prefix "$work"=. --crate-type rlib \
        "$work/sandbox/lockstep.rs" --out-dir "$work"
    $rustc $rust --remap-path-prefix "$PWD"=. --remap-path-prefix "$work"=. --crate-type staticlib -C lto \
        --extern lockstep="$work/liblockstep.rlib" $flags "$@"
}

# ---- link_MODE ----

link_native() {
    if uses cxx; then linker=c++; else linker=cc; fi
    $linker -shared "$work"/*.o -o "$work/machine.so" -Wl,--as-needed $flags -lm
}

# The sizes are those of runtime.h. The usual snprintf() would print a complaint about long double, and so need a file.
link_guest() {
    if uses cxx; then libraries='-lc++ -lc++abi'; else libraries=; fi
    clang-14 $wasm -O2 -mbulk-memory -fno-builtin -I. -c sandbox/guest.c -o 100.o
    clang-14 $wasm -nostartfiles ./*.o $libraries -lc-printscan-long-double -o module.wasm \
        -Wl,--no-entry,--fatal-warnings,--global-base=$((64 << 10)),-z,stack-size=$((1 << 20)),--max-memory=$((16 << 20)) \
        -Wl,--export=lockstep_guest_turn,--export=lockstep_guest_calls,--export-if-defined=lockstep_entities \
        -Wl,--export=__wasm_call_ctors,--export=__heap_base,--export=errno
}

check_guest() {
    grep -q "export: 'lockstep_entities'" sandbox/module.h ||
        refuse "the sandbox is for entities, and no source has LOCKSTEP_ENTITIES; for a machine of machine.h, add --native"
    outside=$(sed -n "/import: 'lockstep'/d; s/.* import: '.*' '\(.*\)'.*/\1/p" sandbox/module.h | paste -sd ' ')
    [ -z "$outside" ] || refuse "the code needs the operating system ($outside); a handler has no clock, files, printf()," \
        "environment or exit(): use turn->time_ns for the time, and a job for the world outside"
}

# Put the checks of runtime.h at every access to memory, every call and every loop. Only a loop's label ends in a blank.
add_checks() {
    sed -E -e 's/^DEFINE_(LOAD|STORE)\(/SANDBOX_\1(/' \
        -e 's/^ +memory_(fill|copy)\((&instance->\w+, )+/sandbox_\1(/' \
        -e 's/^ +FUNC_PROLOGUE;/sandbox_enter(__func__);/' \
        -e 's/^ +FUNC_EPILOGUE;/sandbox.depth--;/' \
        -e 's/^ +w2c_\w+: $/& sandbox_spend(1);/'
}

link_sandbox() {
    cd "$work"
    link_guest
    wasm2c module.wasm -n guest -o sandbox/module.c
    check_guest
    add_checks <sandbox/module.c >sandbox/checked.c
    ln -s . statemachine # includes are written from the root of lockstep's tree
    cc $shared -shared -I. -include sandbox/runtime.h -DNDEBUG -fno-math-errno -fno-strict-aliasing \
        -Werror=frame-larger-than=4096 -ffunction-sections -Wl,--gc-sections,--no-undefined,--as-needed \
        sandbox/checked.c sandbox/runtime.c sandbox/bridge.c -lm -o machine.so
}

languages=c count=100 # all objects have three digits, so *.o has the order of the sources
for source; do
    [ -f "$source" ] || refuse "there is no file $source"
    languages="$languages $(language_of "$source")"
done
check_tools
for source; do
    count=$((count + 1))
    "compile_${mode}_$(language_of "$source")" "$source" -o "$work/$count.o"
done
"link_$mode"
