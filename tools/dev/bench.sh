# SPDX-License-Identifier: Apache-2.0
# ./dev bench: builds with optimisation, and runs a benchmark of tests/bench.

bench() {
    export PYTHONDONTWRITEBYTECODE=1
    local -x LOCKSTEP_BUILD=$PWD/build/O2
    [[ ${1:-} != migration && " $* " != *" --compare "* ]] || ensure build typescript node
    [ "${1:-}" != sql ] || ensure build typescript dqlite
    [ "${1:-}" != queries ] || ensure build typescript node
    build_optimised benchmarks
    if [[ ${1:--} != -* ]]; then
        if [ -f "tests/bench/$1" ] && [ -x "tests/bench/$1" ]; then exec "tests/bench/$1" "${@:2}"; fi
        die "bench: there is no benchmark '$1'; tests/bench/README.md lists them"
    fi
    step "build with link-time optimisation" compile_as_released
    exec tests/bench/run --build build/lto "$@"
}
