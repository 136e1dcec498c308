# SPDX-License-Identifier: Apache-2.0
# ./dev bench: builds with optimisation, and runs a benchmark of tests/bench.

bench() {
    export PYTHONDONTWRITEBYTECODE=1
    local -x LOCKSTEP_BUILD=$PWD/build/O2
    local program
    [ "${1:-}" != typescript ] || ensure build typescript node postgres
    [[ ! ${1:-} =~ ^(clients|migration|reload)$ && " $* " != *" --compare "* ]] || ensure build typescript node
    [ "${1:-}" != sql ] || ensure build typescript dqlite
    build_optimised benchmarks
    if [[ ${1:--} != -* ]]; then
        for program in "tests/bench/$1" "build/O2/tests/bench/bench_$1"; do
            if [ -f "$program" ] && [ -x "$program" ]; then exec "$program" "${@:2}"; fi
        done
        die "bench: there is no benchmark '$1'; tests/bench/README.md lists them"
    fi
    step "build with link-time optimisation" compile_as_released
    exec tests/bench/run --build build/lto "$@"
}
