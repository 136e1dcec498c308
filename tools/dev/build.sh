# SPDX-License-Identifier: Apache-2.0
# The build directories and their compiler options.

# configure DIRECTORY CC OPTIONS...: runs meson setup, and again if the options, the optional packages or the
# extensions have changed. meson itself does not notice an extension that is added.
configure() {
    local directory=$1 compiler=$2 cxx
    shift 2

    # build/ keeps the TypeScript engine once it has it. The other builds borrow its QuickJS, which is slow to compile.
    if [ "$directory" = build ] && { "$wants_typescript" || [ -f "build/$quickjs" ]; }; then
        set -- "$@" -Dtypescript=enabled
    elif "$wants_typescript" && [ ! -d extensions/typescript ]; then
        set -- "$@" -Dtypescript=enabled # this option still enables SQL
    elif "$wants_typescript"; then
        compile_quick enabled "$quickjs" || return
        set -- "$@" -Dtypescript=enabled "-Dquickjs_library=$PWD/build/$quickjs"
    else
        set -- "$@" -Dtypescript=disabled
    fi

    local extensions=(extensions/*/)
    local setup_key="$* $omitted ${extensions[*]}"
    if [ ! -f "$directory/build.ninja" ]; then
        # After an interrupted setup, meson would consider the directory configured, and write no build.ninja.
        rm -f "$directory/meson-private/coredata.dat"
        cxx=${compiler/gcc/g++}
        CC=$compiler CXX=${cxx/clang/clang++} meson setup "$@" "$directory" || return
    elif [ "$(cat "$directory/dev-options" 2>/dev/null)" != "$setup_key" ]; then
        meson setup --reconfigure "$@" "$directory" || return # `meson configure` would not know a new option
    fi
    printf '%s\n' "$setup_key" >"$directory/dev-options"
}

# make DIRECTORY CC OPTIONS...: the main build is in build/; each other build has a subdirectory there
make() {
    configure "$@" && ninja -C "$1" -j "$processors"
}

processors=$(nproc)
quickjs=extensions/typescript/runtime/quickjs/libquickjs.a

# A warning of a newer compiler must not break a user's build, so only CI turns warnings into errors.
common=(-Dwerror=false -Ddebug=false -Db_lto=false)
if [ "${CI:-}" = true ]; then common[0]=-Dwerror=true; fi

# Most of the compile time goes into headers, so a unity build, which compiles many files as one, is much faster.
unity=(-Dunity=on -Dunity_size=16)

# The demo and the tests share build/, whose flags are chosen for a short wait. -g1 gives backtraces their lines.
quick=("${common[@]}" -Doptimization=1 -Dc_args=-g1 "${unity[@]}")
optimised=("${common[@]}" -Doptimization=2 -Dc_args=-g1)

# Sends the compilers of all later builds and tests through ccache; see tools/dev/cached-compiler. The commands of a
# build do not change, so its directory still works without ccache.
use_ccache() {
    local name compiler cache size directory=$PWD/build/compilers
    prefer "nothing is reused from earlier runs" ccache
    cache=$(ccache --get-config cache_dir 2>/dev/null) && mkdir -p "$cache" || return 0
    size=$(ccache --get-config max_size)

    rm -rf "$directory"
    mkdir -p "$directory"
    find . \( -path ./build -o -path ./subprojects -o -name node_modules \) -prune -o -name '*.h' -print -o -name '*.hpp' -print |
        LC_ALL=C sort >"$directory/headers"

    for name in cc c++ gcc g++ clang-22 clang++-22; do
        compiler=$(type -P "$name") || continue
        printf '#!%s\nset -- %q %q %q %q "$@"\nsource %q\n' "$BASH" "$PWD" "$cache" "$size" "$compiler" \
            "$PWD/tools/dev/cached-compiler" >"$directory/$name"
        chmod +x "$directory/$name"
    done
    PATH=$directory:$PATH
}

# compile_quick enabled|disabled [TARGET...]: the first argument says whether the tests are built, too
compile_quick() {
    configure build "$cc" "${quick[@]}" "-Dtests=$1" && ninja -C build -j "$processors" "${@:2}"
}

# compile_optimised TARGET...: for benchmarks, and for searches that run much longer than they compile
compile_optimised() {
    configure build/O2 "$cc" "${optimised[@]}" -Dtests=enabled && ninja -C build/O2 -j "$processors" "$@"
}

# compile_tests_outside DIRECTORY [SUITE...]: builds only what the tests outside these suites need
compile_tests_outside() {
    local targets
    ninja -C "$1" build.ninja || return
    mapfile -t targets < <(python3 tests/targets.py "$@")
    ninja -C "$1" -j "$processors" "${targets[@]}"
}

# compile_sanitized DIRECTORY SANITIZERS OPTIMISATION [EXCLUDED_SUITE...]
# Inlining instrumented code is slow, and gains the tests little.
compile_sanitized() {
    configure "$1" clang-22 "${common[@]}" -Dtests=enabled "-Db_sanitize=$2" "-Doptimization=$3" -Db_lundef=false \
        "${unity[@]}" '-Dc_args=-fno-sanitize-recover=all -fno-inline-functions -g1' &&
        compile_tests_outside "$1" "${@:4}"
}

compile_asan() { compile_sanitized build/asan address,undefined 1 "$@"; }
compile_tsan() { compile_sanitized build/tsan thread 0 "$@"; }

# The published figures are measured with the optimisation settings of the released archive.
compile_as_released() {
    if [ "$cc" = clang-22 ]; then local -x AR=llvm-ar-22; fi # an older LLVM's archiver cannot read its objects
    configure build/lto "$cc" -Dtests=disabled -Ddebug=false -Db_lto=true &&
        ninja -C build/lto -j "$processors" lockstep kv.so
}

# Adds the TypeScript engine and SQL to the builds that follow, unless this host cannot get their tools or sources.
prefer_typescript() {
    local consequence="this build cannot compile state machines from TypeScript, or with SQL"
    [ -d extensions/typescript ] || [ -d extensions/sql ] || return 0

    prefer "$consequence" js
    [ -z "$(missing js)" ] || return 0
    prefer "this build has no SQL" sql

    local downloads=(musl)
    if [ -d extensions/typescript ]; then downloads+=(quickjs); fi
    if logged "download the TypeScript engine's sources" meson subprojects download "${downloads[@]}"; then
        wants_typescript=true
    else
        say "$consequence; see $log and subprojects/README.md"
    fi
}

# build [TARGET...]
build() {
    ensure build
    prefer "checksums are slower" crc
    step "build" compile_quick disabled "$@"
}

# build_for_tests [TARGET...]
build_for_tests() {
    ensure build test
    step "build" compile_quick enabled "$@"
}

# build_optimised TARGET...
build_optimised() {
    ensure build test
    step "build with -O2" compile_optimised "$@"
}

# With more than 28 bits of address randomisation, the sanitizers of older clangs fail with "unexpected memory mapping".
# Only root may read that number, so the randomisation is turned off wherever that is allowed.
no_aslr=()
if setarch -R true 2>/dev/null; then no_aslr=(setarch -R); fi
