# SPDX-License-Identifier: Apache-2.0
# ./dev test: the levels that run before a commit and in CI.

# system_python ARGUMENTS: the distribution's Python, with the harness of the system tests
system_python() {
    LOCKSTEP_BUILD=$PWD/build PYTHONPATH=tests/system PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 "$@"
}

built() { check "build: gcc" compile_quick enabled; }

# The excluded suites are those of the setup `quick` in tests/meson.build.
compile_for_quick_tests() { compile_quick enabled build.ninja && compile_tests_outside build system slow extended; }

test_quick() {
    ensure build unit
    prefer "the checks that need them are skipped" fmt test
    lint_quick
    check "build: gcc" compile_for_quick_tests && setup=quick suites build "$jobs"
}

npm_options=()
system_test_preparations=() # functions of the extensions, which download what their tests need

# Without CC and CXX, meson would call ccache itself, with settings that make every miss more expensive.
compile_other_levels() { CC=${CC:-cc} CXX=${CXX:-c++} system_python -m harness.programs; }

# test_system [OPTION...]: the options choose the tests
test_system() {
    local preparation
    check "npm packages of the system tests" system_python -m harness.node "${npm_options[@]}"
    check "Prometheus: Debian's package, unpacked" system_python -m harness.prometheus
    for preparation in "${system_test_preparations[@]}"; do "$preparation"; done
    check "other format levels, for the upgrade tests" compile_other_levels
    suites build "$system_jobs" "$@"
}

# test_sanitized DIRECTORY [OPTION...]: the options choose the tests
test_sanitized() {
    local timeout_multiplier=$((3 * timeout_multiplier)) before_tests=("${no_aslr[@]}")
    local -x LOCKSTEP_SHORT=1 ASAN_OPTIONS=halt_on_error=1:abort_on_error=1:detect_leaks=1
    local -x UBSAN_OPTIONS=halt_on_error=1:abort_on_error=1:print_stacktrace=1
    local -x TSAN_OPTIONS=halt_on_error=1:abort_on_error=1:second_deadlock_stack=1

    suites "$1" $((jobs + 1)) "${@:2}"
}

# ---- the parts of ./dev test all ----

# Each PART is a function part_PART, which also runs alone: the workflow gives each a job of its own.
ci_parts=(lint system asan tsan cost unit)

declare -A part_packages=(
    [lint]="build test typescript fmt fmt13 tidy rust go shell"
    [system]="build test typescript node system"
    [asan]="build test typescript node system sanitize"
    [tsan]="build test typescript node system sanitize"
    [cost]="build test typescript"
    [unit]="build test typescript docs"
)

# The build that a part needs, as "NAME=COMMAND".
declare -A part_build=(
    [lint]="build: generated headers=compile_headers"
    [system]="build: gcc=compile_quick enabled"
    [asan]="build/asan: clang=compile_asan explore extended"
    [tsan]="build/tsan: clang=compile_tsan extended"
    [cost]="build/O2: gcc=compile_optimised cost kit/sim/lockstep-sim"
    [unit]="build: gcc=compile_quick enabled"
)

# same_simulations DIRECTORY: the simulator of this build must make exactly the same runs as that of build/
same_simulations() {
    compile_quick enabled kit/sim/lockstep-sim kv.so && "${no_aslr[@]}" tests/model/sim/same.sh 6 build "$1"
}

part_lint() { lint_all; }

part_system() {
    local npm_options=(--no-extended)
    test_system --suite smoke --suite system
}

part_asan() {
    test_sanitized build/asan --no-suite explore --no-suite extended
    check "sim: the same runs with gcc and clang" same_simulations build/asan
}

part_tsan() { test_sanitized build/tsan --no-suite extended; }

# `calls` is here because only this build has an object for each source file.
part_cost() {
    suites build/O2 1 cost calls
    check "sim: the same runs with -O1 and -O2" same_simulations build/O2
}

part_unit() {
    check "documentation site" build_site
    title="tests outside tests/system" suites build "$jobs" --no-suite smoke --no-suite system --no-suite extended
}

# start_build_for PART: starts the part's build in the background
start_build_for() {
    local build=${part_build[$1]} compile
    read -ra compile <<<"${build#*=}"
    start_check "${build%%=*}" "${compile[@]}"
}

# test_parts PART...: linters, downloads and tests all leave CPUs idle, so the next part's build runs beside them
test_parts() {
    local part is_built packages=()
    for part; do read -ra packages <<<"${packages[*]} ${part_packages[$part]}"; done
    ensure "${packages[@]}"
    use_ccache

    start_build_for "$1"
    for part; do
        is_built=true
        finish_check || is_built=false

        shift
        if [ $# -gt 0 ]; then start_build_for "$1"; fi
        if "$is_built"; then "part_$part"; fi
    done
}

run_tests() {
    local level record=()
    if [ "${1:-}" = --record ]; then record=("$1") && shift; fi
    level="test${1:+ $*}"
    export CK_FORK=no
    unset LOCKSTEP_FUZZ_FILE # this variable limits a fuzz test to one file
    set +e                   # a failure is counted, and the other checks continue
    case $* in
    '') test_quick ;;
    all) test_parts "${ci_parts[@]}" ;;
    long | 'long '*) test_long "${@:2}" ;;
    *)
        [[ $# = 1 && " ${ci_parts[*]} " == *" $1 "* ]] ||
            die "test: there is no level '$*'; choose from: all ${ci_parts[*]} long"
        test_parts "$1"
        ;;
    esac
    summary "${record[@]}" "$level"
}
