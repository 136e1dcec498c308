# SPDX-License-Identifier: Apache-2.0
# ./dev bench: builds with optimisation, and runs a benchmark of tests/bench, or of an extension's tests/bench.

# The groups of packages that a benchmark needs beyond those of the tests.
declare -A bench_packages=([features]="rclone node h2" [migration]="typescript node" [queries]="typescript node")

bench() {
    export PYTHONDONTWRITEBYTECODE=1
    local -x LOCKSTEP_BUILD=$PWD/build/O2
    local packages program

    read -ra packages <<<"${bench_packages[${1:--}]:-}"
    [[ " $* " != *" --compare "* ]] || packages+=(typescript node)
    ensure build "${packages[@]}"
    build_optimised benchmarks

    if [[ ${1:--} != -* ]]; then
        for program in {.,extensions/*}/tests/bench/"$1"{,/run}; do
            if [ -f "$program" ] && [ -x "$program" ]; then exec "$program" "${@:2}"; fi
        done
        die "bench: there is no benchmark '$1'; tests/bench/README.md lists them"
    fi
    if [ "$cc" = clang-22 ]; then ensure lto; fi
    step "build with link-time optimisation" compile_as_released
    exec tests/bench/run --build build/lto "$@"
}
