# SPDX-License-Identifier: Apache-2.0
# ./dev test: the levels that run before a commit and in CI.

# system_python ARGUMENTS: the distribution's Python, with the harness of the system tests
system_python() {
    LOCKSTEP_BUILD=$PWD/build PYTHONPATH=tests/system PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 "$@"
}

built() { check "build: gcc" compile_quick enabled; }

test_quick() {
    ensure build unit
    prefer "the checks that need them are skipped" fmt test
    lint_quick
    built && setup=quick suites build "$jobs"
}

# test_system [OPTION...]: the options choose the tests
test_system() {
    check "npm packages of the system tests" system_python -m harness.node
    check "Prometheus: Debian's package, unpacked" system_python -m harness.prometheus
    check "etcd: Debian's package, unpacked" system_python -m harness.etcd
    check "other versions for the upgrade tests" system_python -m harness.programs
    suites build "$system_jobs" "$@"
}

# start_sanitized_build DIRECTORY SANITIZERS OPTIMISATION
start_sanitized_build() {
    start_check "$1: clang" make "$1" clang "${common[@]}" -Dtests=enabled "-Db_sanitize=$2" "-Doptimization=$3" \
        -Db_lundef=false '-Dc_args=-fno-sanitize-recover=all -g1'
}

# test_sanitized DIRECTORY [OPTION...]: the options choose the tests
test_sanitized() {
    local timeout_multiplier=$((3 * timeout_multiplier)) before_tests=("${no_aslr[@]}")
    local -x LOCKSTEP_SHORT=1 ASAN_OPTIONS=halt_on_error=1:abort_on_error=1:detect_leaks=1
    local -x UBSAN_OPTIONS=halt_on_error=1:abort_on_error=1:print_stacktrace=1
    local -x TSAN_OPTIONS=halt_on_error=1:abort_on_error=1:second_deadlock_stack=1

    suites "$1" $((jobs + 1)) "${@:2}"
}

# Linters, downloads and tests all leave CPUs idle, so the next build always runs beside them.
test_all() {
    local has_asan=true has_o2=true
    ensure build fmt fmt13 rust go shell test sanitize typescript node system docs

    start_check "build: gcc" compile_quick enabled
    lint_all
    finish_check || return

    start_sanitized_build build/asan address,undefined 1
    check "documentation site" build_site
    test_system
    finish_check || has_asan=false
    check "build/O2: gcc" compile_optimised cost kit/sim/lockstep-sim || has_o2=false

    start_sanitized_build build/tsan thread 0
    if "$has_o2"; then suites build/O2 1 cost; fi
    if "$has_asan"; then
        test_sanitized build/asan --no-suite slow --no-suite explore
        check "sim: the same runs with gcc and clang" \
            "${no_aslr[@]}" tests/model/sim/same.sh 6 build build/O2 build/asan
    fi
    finish_check && test_sanitized build/tsan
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
    all) test_all ;;
    system) ensure build test typescript node system && built && test_system --suite smoke --suite system ;;
    long | 'long '*) test_long "${@:2}" ;;
    *) die "test: there is no level '$*'; run ./dev test, ./dev test all, or ./dev test long [SUITE...]" ;;
    esac
    summary "${record[@]}" "$level"
}
