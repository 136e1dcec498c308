# SPDX-License-Identifier: Apache-2.0
# build.sh - the part of `lockstep machine build` that compiles TypeScript.
# sdk/build.sh reads this file, and shares its variables and functions.
# shellcheck shell=sh disable=SC2034,SC2154 # the variables are those of sdk/build.sh
# shellcheck disable=SC2086 # lists of flags are split into words on purpose

# prepare_typescript SOURCE...
prepare_typescript() {
    [ -f "$work/typescript/engine.o" ] || refuse "this lockstep was built without TypeScript; run './dev build'" \
        "in its source directory, or configure meson with -Dtypescript=enabled"
    [ $# = 1 ] || refuse "name only the state machine's main file; that file imports the others"
    [ -z "$flags" ] || refuse "--flags are for C, C++ and Rust; TypeScript has its tsconfig.json"
    wanted=native
}

check_typescript_tools() { need nodejs node --version; }

compile_native_typescript() {
    node "$work/typescript/bundle.mjs" "$work" "$1"
    (cd "$work" && cc $shared -I. -c script.c -o "$3")
    mv "$work/typescript/engine.o" "$work/999.o"
}
