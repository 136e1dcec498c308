# SPDX-License-Identifier: Apache-2.0
# build.sh - the part of `lockstep machine build` that compiles entities for the sandbox.
# sdk/build.sh reads this file, and shares its variables and functions.
# shellcheck shell=sh disable=SC2034,SC2154 # the variables are those of sdk/build.sh
# shellcheck disable=SC2086 # lists of flags are split into words on purpose
rustc=/usr/bin/rustc # Debian's linker cannot read the objects of a newer rustc, such as rustup's
wasm=--target=wasm32-wasi

prepare_sandbox() {
    mode=sandbox
    preprocessor="clang $wasm"
}

check_sandbox_tools() {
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
}

# ---- compile_sandbox_LANGUAGE SOURCE -o OBJECT ----

# The optimiser must not remove an infinite loop or a NULL dereference, because the sandbox reports both as faults.
# A clang that knows -fstrict-flex-arrays would otherwise not check an array at the end of a struct.
compile_guest() {
    arrays=-fstrict-flex-arrays=1
    clang $arrays -E - </dev/null >/dev/null 2>&1 || arrays=
    compile clang $wasm -O2 -fno-finite-loops -fno-delete-null-pointer-checks $arrays \
        -fsanitize=array-bounds,integer-divide-by-zero -fsanitize-minimal-runtime -fno-sanitize-recover=all "$@"
}

compile_sandbox_archive() { refuse "the sandbox cannot run the native code in $1; name its sources, or add --native"; }
compile_sandbox_proto() { refuse "entities have no service of their own; leave out $1"; }
compile_sandbox_c() { compile_guest $strict_c "$@"; }
compile_sandbox_cxx() { compile_guest --driver-mode=g++ -std=gnu++20 -fno-exceptions -fno-c++-static-destructors "$@"; }

compile_sandbox_rust() {
    rust='--edition 2021 --target wasm32-unknown-unknown -O -C overflow-checks -C codegen-units=1'
    $rustc $rust --remap-path-prefix "$PWD"=. --remap-path-prefix "$work"=. --crate-type rlib \
        "$work/sandbox/lockstep.rs" --out-dir "$work"
    $rustc $rust --remap-path-prefix "$PWD"=. --remap-path-prefix "$work"=. --crate-type staticlib -C lto \
        --extern lockstep="$work/liblockstep.rlib" --emit "link,dep-info=$work/$count.d" $flags "$@"
}

# ---- linking ----

# The sizes must match runtime.h. The default snprintf() prints an error for long double, which would need a file.
link_guest() {
    if uses cxx; then libraries='-lc++ -lc++abi'; else libraries=; fi
    clang $wasm -O2 -mbulk-memory -mmutable-globals -fno-builtin -I. -c sandbox/guest.c -o 100.o
    clang $wasm -nostartfiles ./*.o $libraries -lc-printscan-long-double -o guest.wasm \
        -Wl,--no-entry,--fatal-warnings,--global-base=$((64 << 10)) \
        -Wl,-z,stack-size=$((1 << 20)),--max-memory=$((16 << 20)) \
        -Wl,--export=lockstep_guest_turn,--export=lockstep_guest_calls,--export=lockstep_guest_invariant \
        -Wl,--export-if-defined=lockstep_entities \
        -Wl,--export=__wasm_call_ctors,--export=__heap_base,--export=__stack_pointer,--export=errno
}

check_guest() {
    grep -q '^ *(export "lockstep_entities"' guest.wat ||
        refuse "a source mentions LOCKSTEP_ENTITIES, but defines no entities; for another kind of machine, add --native"
    outside=$(awk -F '"' '/^ *\(import / && $2 != "lockstep" { print $4 }' guest.wat | sort | paste -sd ' ')
    [ -z "$outside" ] || refuse "the code needs the operating system ($outside);" \
        "a handler has no clock, files, printf()," \
        "environment or exit(): use turn->time_ns for the time, lockstep_log() for output," \
        "and a job for the world outside"
}

add_checks() {
    wasm2wat guest.wasm -o named.wat
    awk -f sandbox/checks.awk named.wat guest.wat >checked.wat
    wat2wasm checked.wat -o checked.wasm ||
        refuse "the code has an instruction that the sandbox cannot check; leave out flags such as -msimd128"
}

link_sandbox() {
    cd "$work" || exit
    export LC_ALL=C
    link_guest
    wasm2wat guest.wasm --no-debug-names --generate-names -o guest.wat
    check_guest

    add_checks
    wasm2c checked.wasm -n guest -o sandbox/module.c
    # wabt's headers have no version, so the generated names themselves tell sandbox/wasm2c.h how to spell them.
    if grep -q wasm2c_guest_instantiate sandbox/module.h; then
        echo '#define WASM2C_HAS_W2C_NAMES' >>sandbox/module.h
    fi

    # Includes are written from the root of lockstep's tree.
    mkdir -p extensions/entities
    ln -s ../../sandbox extensions/entities/sandbox

    # With less optimisation, a frame may exceed the limit.
    if [ -n "$scratch" ] && link_module 2>/dev/null; then return; fi
    link_module -O2
}

link_module() {
    cc $shared "$@" -shared $bind_locally -I. -DNDEBUG -fno-math-errno -fno-strict-aliasing -Wno-trigraphs \
        -Werror=frame-larger-than=4096 -ffunction-sections -Wl,--gc-sections,--as-needed \
        sandbox/runtime.c sandbox/bridge.c sdk/liblockstep-machine.a -lm -o machine.so
}
