#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# build.sh FOLDER auto|native FLAGS SOURCE... - the compilers' part of `lockstep machine build`.
# FOLDER has the headers in lockstep/, the runtimes in sdk/, and sandbox/. The result is FOLDER/machine.so, or a sentence
# for the user in FOLDER/why. Neither FOLDER's name nor the current folder's name may get into the result.
# shellcheck disable=SC2086 # lists of flags are split into words on purpose
set -eu
work=$(cd "$1" && pwd) wanted=$2 flags=$3
shift 3
exec >&2

rustc=/usr/bin/rustc # the objects of a newer rustc, as from rustup, do not fit Debian's linker
wasm=--target=wasm32-wasi
shared='-O2 -fPIC -fvisibility=hidden -ffp-contract=off'
# C++ refuses these mistakes by itself, such as a function with a wrong signature in the machine's table.
strict_c='-Werror=incompatible-pointer-types -Werror=int-conversion -Werror=implicit-function-declaration'

refuse() {
    printf '%s' "$*" >"$work/why"
    exit 2
}

language_of() {
    case $1 in
    *.c) echo c ;;
    *.cpp | *.cc | *.cxx) echo cxx ;;
    *.rs) echo rust ;;
    *.proto) echo proto ;;
    *) refuse "$1 is no source; name files that end in .c, .cpp, .cc, .rs or .proto" ;;
    esac
}

# ---- tools ----

uses() {
    case " $languages " in *" $1 "*) ;; *) return 1 ;; esac
}

# need PACKAGE COMMAND... - the Debian package is missing if the command fails.
need() {
    package=$1
    shift
    "$@" >/dev/null 2>&1 || missing="$missing $package"
}

prints_a_path() {
    path=$("$@") && [ -e "$path" ]
}

check_tools() {
    missing=
    need gcc cc --version
    if [ "$mode" = native ]; then
        if uses cxx; then need g++ c++ --version; fi
        if uses proto; then need protobuf-compiler protoc --version; fi
        if uses protobuf_c; then
            need protobuf-c-compiler command -v protoc-gen-c
            need libprotobuf-c-dev cc $flags -E -include protobuf-c/protobuf-c.h -xc /dev/null
        fi
    else
        need clang command -v clang
        need lld clang $wasm -nostdlib -Wl,--version
        need wabt wasm2c --version
        need wasi-libc prints_a_path clang $wasm -print-file-name=libc.a
        need libclang-rt-dev-wasm32 prints_a_path clang $wasm -print-libgcc-file-name
        if uses cxx; then need libc++-dev-wasm32 prints_a_path clang $wasm -print-file-name=libc++.a; fi
        if uses rust; then
            need rustc $rustc --version
            need libstd-rust-dev-wasm32 prints_a_path $rustc --target wasm32-unknown-unknown --print target-libdir
        fi
    fi
    [ -z "$missing" ] || refuse "tools for a $mode build are missing; install them with: sudo apt install$missing"
}

# ---- a service ----

# Make descriptors.inc from the .proto files among the arguments, and from their imports.
generate_descriptors() {
    for source; do
        shift
        case $source in *.proto) set -- "$@" "$(realpath -s "$source")" ;; esac
    done
    protoc -I"${1%/*}" -I"$PWD" --include_imports --descriptor_set_out="$work/descriptors" "$@" ||
        refuse "protoc has failed; see its messages above. A type of another file needs a line such as" \
            'import "google/protobuf/timestamp.proto";'
    if protoc --decode_raw <"$work/descriptors" | grep -q '^ *72295728 {'; then # the number of that option
        echo "warning: the google.api.http rules are ignored; send POST to /PACKAGE.SERVICE/METHOD, or to a method's" \
            "http_paths, with the whole request as the body" >&2
    fi
    od -An -v -tu1 "$work/descriptors" | sed 's/[0-9][0-9]*/&,/g' >"$work/descriptors.inc"
}

# Generate and compile protobuf-c's code for each file in the descriptors.
generate_messages() {
    echo 'syntax = "proto3"; message File { string name = 1; } message Set { repeated File file = 1; }' >"$work/set.proto"
    files=$(protoc -I"$work" --decode=Set set.proto <"$work/descriptors" | sed -n 's/^  name: "\(.*\)\.proto"$/\1/p')
    for file in $files; do
        count=$((count + 1))
        protoc --descriptor_set_in="$work/descriptors" --c_out="$work" "$file.proto" ||
            refuse "protobuf-c cannot translate $file.proto; if a field is optional, write it as" \
                "oneof maybe_cents { int64 cents = 2; }"
        compile_native_c "$work/$file.pb-c.c" -o "$work/$count.o"
    done
}

# ---- compile_MODE_LANGUAGE SOURCE -o OBJECT ----

# The groups of errors also contain warnings that a correct source can have. Each compiler has its own names for those.
# One mistake in a layout fails many of its checks, deep inside macros. So a source with layouts shows only its first error.
compile() {
    case $("$1" --version) in
    *clang*)
        harmless=-Wno-error=incompatible-pointer-types-discards-qualifiers
        brief=-fmacro-backtrace-limit=1
        ;;
    *)
        harmless='-Wno-error=format-truncation -Wno-error=format-overflow -Wno-error=format-zero-length'
        brief=-ftrack-macro-expansion=0
        ;;
    esac
    if grep -Eq 'LOCKSTEP_(LAYOUT|ENTITIES)' -- "$source"; then brief="$brief -Wfatal-errors"; else brief=; fi
    "$@" -c -Wall -Werror=date-time -Werror=return-type -Werror=format $harmless $brief \
        -I"$work" -ffile-prefix-map="$PWD"=. -ffile-prefix-map="$work"=. $flags
}

# The optimiser may not remove an endless loop or the use of NULL: both shall be faults.
# A clang that knows -fstrict-flex-arrays would otherwise not check an array at the end of a struct.
compile_guest() {
    arrays=-fstrict-flex-arrays=1
    clang $arrays -E - </dev/null >/dev/null 2>&1 || arrays=
    compile clang $wasm -O2 -fno-finite-loops -fno-delete-null-pointer-checks $arrays \
        -fsanitize=array-bounds,integer-divide-by-zero -fsanitize-minimal-runtime -fno-sanitize-recover=all "$@"
}

compile_native_c() { compile cc $shared -g $strict_c "$@"; }
compile_native_cxx() { compile c++ $shared -g -std=gnu++20 "$@"; }
compile_native_rust() {
    refuse "this command builds Rust only as entities in the sandbox; for a managed machine, run 'cargo build --release'" \
        "next to a Cargo.toml like that of examples/bank/rust, and use target/release/libNAME.so"
}
compile_native_proto() { :; }
compile_sandbox_proto() { refuse "entities have no service of their own; leave out $1"; }
compile_sandbox_c() { compile_guest $strict_c "$@"; }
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
    if [ "$wanted" = auto ] && nm "$work"/*.o | grep -q ' U lockstep_entities_load$'; then
        refuse "LOCKSTEP_ENTITIES is in an included file; for the sandbox, move it to a source, or else add --native"
    fi
    if uses cxx; then linker=c++; else linker=cc; fi
    if uses protobuf_c; then libraries=-lprotobuf-c; else libraries=; fi
    $linker -shared "$work"/*.o "$work/sdk/liblockstep-machine.a" -o "$work/machine.so" -Wl,--as-needed $flags $libraries -lm
}

# The sizes are those of runtime.h. The usual snprintf() would print a complaint about long double, and so need a file.
link_guest() {
    if uses cxx; then libraries='-lc++ -lc++abi'; else libraries=; fi
    clang $wasm -O2 -mbulk-memory -mmutable-globals -fno-builtin -I. -c sandbox/guest.c -o 100.o
    clang $wasm -nostartfiles ./*.o $libraries -lc-printscan-long-double -o guest.wasm \
        -Wl,--no-entry,--fatal-warnings,--global-base=$((64 << 10)),-z,stack-size=$((1 << 20)),--max-memory=$((16 << 20)) \
        -Wl,--export=lockstep_guest_turn,--export=lockstep_guest_calls,--export=lockstep_guest_invariant \
        -Wl,--export-if-defined=lockstep_entities \
        -Wl,--export=__wasm_call_ctors,--export=__heap_base,--export=__stack_pointer,--export=errno
}

check_guest() {
    grep -q '^ *(export "lockstep_entities"' guest.wat ||
        refuse "a source mentions LOCKSTEP_ENTITIES, but defines no entities; for another kind of machine, add --native"
    outside=$(awk -F '"' '/^ *\(import / && $2 != "lockstep" { print $4 }' guest.wat | sort | paste -sd ' ')
    [ -z "$outside" ] || refuse "the code needs the operating system ($outside); a handler has no clock, files, printf()," \
        "environment or exit(): use turn->time_ns for the time, lockstep_log() for output, and a job for the world outside"
}

add_checks() {
    wasm2wat guest.wasm -o named.wat
    awk -f sandbox/checks.awk named.wat guest.wat >checked.wat
    wat2wasm checked.wat -o checked.wasm ||
        refuse "the code has an instruction that the sandbox cannot check; leave out flags such as -msimd128"
}

link_sandbox() {
    cd "$work"
    export LC_ALL=C
    link_guest
    wasm2wat guest.wasm --no-debug-names --generate-names -o guest.wat
    check_guest
    add_checks
    wasm2c checked.wasm -n guest -o sandbox/module.c
    ln -s ../sandbox sdk/sandbox # includes are written from the root of lockstep's tree
    cc $shared -shared -I. -DNDEBUG -fno-math-errno -fno-strict-aliasing -Wno-trigraphs \
        -Werror=frame-larger-than=4096 -ffunction-sections -Wl,--gc-sections,--as-needed \
        sandbox/runtime.c sandbox/bridge.c sdk/liblockstep-machine.a -lm -o machine.so
}

languages=c count=100 # all objects have three digits, so *.o has the order of the sources
for source; do
    [ -f "$source" ] || refuse "there is no file $source"
    languages="$languages $(language_of "$source")"
done
# Only entities can run in the sandbox.
mode=native
if [ "$wanted" = auto ] && grep -Eiq '\<lockstep_entities\>|\<entities! *[({]' -- "$@"; then mode=sandbox; fi
if uses proto && grep -q '\.pb-c\.h' -- "$@"; then languages="$languages protobuf_c"; fi
if ! uses proto && [ -f "${1%.*}.proto" ] && grep -q '"descriptors\.inc"' -- "$@"; then
    refuse "the service's definition is missing; also name ${1%.*}.proto"
fi
check_tools
if uses proto; then generate_descriptors "$@"; fi
if uses protobuf_c; then generate_messages; fi
for source; do
    count=$((count + 1))
    "compile_${mode}_$(language_of "$source")" "$source" -o "$work/$count.o"
done
"link_$mode"
