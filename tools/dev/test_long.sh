# SPDX-License-Identifier: Apache-2.0
# ./dev test long: the extended test suites. Each SUITE is a function long_SUITE. A part of a suite that cannot run on
# this host is skipped, and the other parts still run.
#
# The weekly workflow gives each suite 90 minutes on two cores, so its checks may take 75 and its builds the rest.

long_suites=(seeds soak stalls endurance sanitizers mutants upgrade regressions packages platforms tools core)
randomised_suites=(seeds soak stalls endurance sanitizers) # these accept --minutes

minutes='' # the value of --minutes; empty means the full length
full_minutes=75

# has_root NAME: counts the check as skipped unless this is root
has_root() {
    [ "$(id -u)" != 0 ] || return 0
    skip "$1" "this needs root: sudo ./dev test long $suite"
    return 1
}

# has_memory NAME MIB: counts the check as skipped unless the host has this much memory
has_memory() {
    [ "$(awk '/^MemTotal:/ { print int($2 / 1024) }' /proc/meminfo)" -lt "$2" ] || return 0
    skip "$1" "this needs $2 MiB of memory"
    return 1
}

# has_disk NAME MIB: counts the check as skipped unless this much space is free in build/
has_disk() {
    [ "$(df --block-size=1M --output=avail build | tail -n 1)" -lt "$2" ] || return 0
    skip "$1" "this needs $2 MiB of free disk space"
    return 1
}

# set_budget PERCENT [FULL_MINUTES]: the following tests are repeated for this share of --minutes. Without that option
# they run once, for at most FULL_MINUTES if that is given.
set_budget() {
    if [ -n "$minutes" ]; then
        budget=(--seconds $((60 * minutes * $1 / 100)))
    elif [ -n "${2:-}" ]; then
        budget=(--seconds $((60 * $2)) --once)
    else
        budget=()
    fi
}

# minutes_until END: prints the time until this value of $SECONDS, rounded to whole minutes, and at least 1
minutes_until() {
    local left=$((($1 - SECONDS + 30) / 60))
    echo $((left > 1 ? left : 1))
}

long_mutants() {
    ensure build test typescript node system
    check "mutants: every patch applies" python3 tests/mutants/run.py --check --strict &&
        check "mutants" python3 tests/mutants/run.py
}

# simulate NAME DIVISOR OPTION...: runs seeds from $seed on, for this fraction of $minutes_left. The simulator accepts
# only whole minutes, so the share is rounded up, and the last simulations of a short run get none.
simulate() {
    local share=$(((minutes_left + $2 - 1) / $2))
    minutes_left=$((minutes_left - share))

    if [ "$share" = 0 ]; then
        unfinished+=("sim: $1: no time was left")
    else
        check "sim: $1 from seed $seed" \
            build/O2/tests/model/sim/audited-sim --seeds 1000000 --first-seed "$seed" --minutes "$share" "${@:3}"
    fi
}

long_seeds() {
    local budget end minutes_left seed=$SRANDOM targets upgrade machine
    local total=${minutes:-$full_minutes} outside_system=(--no-suite system --no-suite extended)
    ensure build test
    built || return
    mapfile -t targets < <(simulator_targets)
    check "build/O2: gcc" compile_optimised "${targets[@]}" || return
    end=$((SECONDS + 60 * total))

    set_budget 15
    LOCKSTEP_SEED=$seed title="tests from seed $seed" suites build "$jobs" "${outside_system[@]}"

    # A given seed would make some loops repeat one case, so these tests start with their own seeds.
    set_budget 30 60
    LOCKSTEP_FULL=1 timeout_multiplier=15 title="loops at full length" \
        suites build "$jobs" "${outside_system[@]}" --no-suite smoke

    check "power cuts from seed $seed" ./dev powercut --images $((10000 * total / full_minutes)) --first-seed "$seed"

    # kv gets a third of the remaining time, and the others share the rest equally.
    minutes_left=$(minutes_until "$end")
    simulate "kv" 3 --machine build/O2/kv.so
    local others=$((${#simulated_upgrades[@]} + 4))
    for upgrade in "${simulated_upgrades[@]}"; do
        machine=build/O2/${upgrade#*=}
        simulate "${upgrade%%=*}" $((others--)) --machine "${machine}1.so" --second "${machine}2.so"
    done
    simulate "slow hosts" 4 --machine build/O2/kv.so --slow
    simulate "overload" 3 --machine build/O2/kv.so --overload
    simulate "sustained load" 2 --machine build/O2/kv.so --sustained
    simulate "a plain state machine" 1 --machine build/O2/counter.so
}

long_soak() {
    local -x LOCKSTEP_FULL=1
    local budget timeout_multiplier=15 system_jobs=$jobs
    ensure build test typescript node system soak prost
    set_budget 100 "$full_minutes"
    built && test_system --suite smoke --suite system --suite extended
}

long_stalls() {
    local budget before_tests=(python3 tests/stall.py)
    has_root stalls || return 0
    ensure build test typescript node system prost
    set_budget 100 "$full_minutes"
    built && test_system
}

# These tests cannot be shortened, and take about a quarter of an hour.
check_large_state() {
    local name="a state of four times the memory"
    if [ "${minutes:-$full_minutes}" -lt 30 ]; then
        unfinished+=("the tests of a large state: they need --minutes 30 or more")
        return
    fi

    has_root "the tests of a large state" || return 0
    check "little memory and a slow disk" system_python tests/system/test_state_faults.py
    has_disk "$name" $((40 * 1024 * ${LOCKSTEP_MEMORY_MIB:-768} / 768)) || return 0
    check "$name" system_python tests/system/test_large_state.py
}

check_disaster() {
    local name=docs/disaster-recovery.md
    has_micromamba "$name" || return 0
    check "build: bench_delay" compile_quick enabled tests/bench/bench_delay || return
    check "rclone and Helm: from conda-forge" system_python -m harness.conda || return
    check "$name" system_python tests/system/test_disaster.py
}

long_endurance() {
    local -x LOCKSTEP_FULL=1
    local end minutes_left
    ensure build test
    built || return

    end=$((SECONDS + 60 * ${minutes:-$full_minutes}))
    check_disaster
    LOCKSTEP_COMMANDS=10000000 check "10 million commands with keys" system_python tests/system/test_keys.py
    check_large_state
    minutes_left=$(minutes_until "$end")
    LOCKSTEP_MINUTES=$minutes_left check "$minutes_left minutes of load with faults" \
        system_python tests/system/test_endurance.py
}

# fuzz_all PERCENT: each target gets a minute, or all together get this share of --minutes
fuzz_all() {
    local targets seconds=60
    mapfile -t targets < <(sources 'fuzz_*.c')
    local rounds=$(((${#targets[@]} + processors - 1) / processors))
    if [ -n "$minutes" ]; then seconds=$(((60 * minutes * $1 / 100 + rounds - 1) / rounds)); fi
    check "fuzz each target for $seconds s" ./dev fuzz "$seconds"
}

long_sanitizers() {
    local budget
    ensure build test sanitize typescript node system

    set_budget 40
    check "build/asan: clang" compile_asan && test_sanitized build/asan

    set_budget 20
    check "build/tsan: clang" compile_tsan && test_sanitized build/tsan

    fuzz_all 40
}

long_upgrade() {
    local -x LOCKSTEP_FULL=1
    local file extension
    ensure build test typescript node system migrate prost soak
    built || return
    check "data of every format, and its migration" system_python tests/system/test_formats.py
    check "tables and keys of level 600" system_python tests/system/test_table_formats.py
    check "backups, data directories and plugins of releases" system_python tests/system/test_upgrade.py Samples Plugins
    check "upgrade to another runtime: Rust" system_python tests/system/test_runtimes.py Rust
    check "upgrade from the last release: kv" system_python tests/system/test_upgrade.py Kv Addresses
    check "upgrade from the last release: a gRPC service" system_python tests/system/test_upgrade.py Service
    check "upgrade from the last release: two gateways" system_python tests/system/test_upgrade_gateways.py
    check "upgrade from the last release: an overload" system_python tests/system/test_upgrade_overload.py

    for file in extensions/*/tests/system/test_*_upgrade.py; do
        [ -f "$file" ] || continue
        extension=$(cut -d / -f 2 <<<"$file")
        "${regression_preparations[$extension]:-true}" || continue
        check "upgrade from the last release: $extension" system_python "$file"
    done
}

# An extension can name a function that installs what its uses need. They are left out if it returns false.
declare -A regression_preparations=()

long_regressions() {
    local file extension
    ensure build test typescript node system soak prost
    built && check "build: bench_delay" compile_quick enabled tests/bench/bench_delay || return
    check "the releases: build" system_python -m harness.comparison || return

    for file in tests/system/test_honest_*.py; do check "${file##*/}" system_python "$file"; done
    for file in extensions/*/tests/system/test_honest_*.py; do
        IFS=/ read -r _ extension _ <<<"$file"
        if [ -f "$file" ] && "${regression_preparations[$extension]:-true}"; then
            check "${file##*/}" system_python "$file"
        fi
    done
}

check_packages_and_chart() {
    local -x LOCKSTEP_FULL=1
    has_root "the packages, the image and the chart" || return 0
    ensure system debs root image install release kubelet
    built && check "packages and image: build" ./dev package || return
    check "packages: lintian, and systemd in a new root" system_python tests/system/test_packages.py

    check "Kubernetes and Helm: from conda-forge" system_python -m harness.conda || return
    check "Prometheus: Debian's package, unpacked" system_python -m harness.prometheus
    check "the chart on Kubernetes" system_python tests/system/test_kubernetes.py
}

long_packages() {
    ensure build test system rust
    built && check "installations from a git URL" system_python tests/system/test_installation.py

    has_micromamba packages || return 0
    ensure build test typescript node tarball bare prost
    check_packages_and_chart

    check "the archive: build" tools/dist/tarball.py build/package || return
    built && check "the archive: as an ordinary user in a bare root" system_python tests/system/test_tarball.py
}

check_arm64() {
    ensure build test root arm64
    check "arm64: cross-build" tests/arm64.sh build || return
    check "arm64: the demo under qemu-user" tests/arm64.sh run build/arm64/lockstep-demo
    built && check "arm64: move a cluster to this host" tests/arm64.sh run \
        env LOCKSTEP_BUILD="$PWD/build" /usr/bin/python3 -B tests/system/test_architecture.py
}

long_platforms() {
    # The README's commands need only Debian's packages, but the system tests need a newer Node.js and CMake.
    local toolchain='sudo MAMBA_SSL_VERIFY=/etc/host-ca.crt tools/toolchain.sh && rm -rf build'
    if has_root "Debian 13" && has_micromamba "Debian 13"; then
        ensure root
        check "Debian 13" tests/new_debian.sh trixie "./dev demo && ./dev test && $toolchain && ./dev test system"
    fi

    check_arm64

    ensure sanitize # for clang
    check "sim: the same runs with gcc and clang, -O2 and -O0" ./dev sim --same 50
}

long_tools() {
    local -x LOCKSTEP_FULL=1
    local guide="docs/service.md, with grpcurl"
    ensure build test typescript node system rclone
    built || return

    check "every benchmark, briefly" system_python tests/system/test_benchmarks.py Benchmarks
    check "services of Dapr, Google and gRPC (npm's registry)" system_python tests/system/test_published.py

    has_micromamba "$guide" || return 0
    check "grpcurl, buf and DuckDB: from conda-forge" system_python -m harness.conda || return
    check "$guide" system_python tests/system/test_guide.py ServiceWithGrpcurl
    check "changes to a .proto file, against buf's rules" system_python tests/system/test_upgrade_plans.py AgainstBuf
    check "docs/data.md, with DuckDB" system_python tests/system/test_export.py DuckDb
    check "the benchmark beside PostgreSQL, briefly" system_python tests/system/test_benchmarks.py Services
}

# ---- the suite core: a copy of the tree, without some or all extensions ----

core_copy=build/core

# Each extension names one of its system tests, which shows that it works without each of the others.
declare -A short_system_test=()

in_copy() (cd "$core_copy" && "$@")

# copy_sources PATH: copies the files that are or would be committed. They keep their times, so that the copy's build
# directory stays valid.
copy_sources() {
    git ls-files -z --cached --others --exclude-standard "$1" |
        tar --create --null --ignore-failed-read --files-from - | tar --extract --directory "$core_copy"
}

# The copy has the history, too, because some tests look at the commits of releases.
copy_without_extensions() {
    rm -rf "$core_copy" &&
        git clone --shared --no-checkout . "$core_copy" &&
        git -C "$core_copy" read-tree HEAD &&
        copy_sources . &&
        rm -rf "$core_copy/extensions" || return

    # This saves the downloads for TypeScript and SQL.
    if [ -d subprojects/packagecache ]; then cp -rL subprojects/packagecache "$core_copy/subprojects"; fi
}

# compile_copy_without EXTENSION
compile_copy_without() {
    copy_sources extensions && rm -r "$core_copy/extensions/$1" && in_copy compile_quick enabled
}

# Prints the names of the tests that `./dev test` runs in the copy.
quick_tests_of_copy() {
    meson test -C "$core_copy/build" --no-rebuild --setup quick --list | sed 's/.*[ :]//' | sort
}

# check_without EXTENSION CORE_TESTS
# The core's quick tests have passed alone, and most of them link nothing of an extension. So only those that depend on
# the commands and files of extensions are repeated.
check_without() {
    local removed=$1 other tests
    local -x LOCKSTEP_SHORT=1

    check "without $removed: build" compile_copy_without "$removed" || return
    check "without $removed: include table" in_copy lint_c
    check "without $removed: Markdown links" in_copy lint_markdown

    mapfile -t tests < <(quick_tests_of_copy | comm -23 - <(echo "$2"))
    for other in "${!short_system_test[@]}"; do
        if [ "$other" != "$removed" ]; then tests+=("${short_system_test[$other]}"); fi
    done
    title="without $removed" suites "$core_copy/build" "$jobs" cli_program surface version system_work "${tests[@]}"
}

long_core() {
    local core_tests extension
    ensure build test typescript node system

    check "copy the tree without extensions" copy_without_extensions || return
    check "core: ./dev demo" "$core_copy/dev" demo || return
    check "core: ./dev test" "$core_copy/dev" test
    core_tests=$(quick_tests_of_copy)
    check "core: ./dev test system" "$core_copy/dev" test system

    # In alphabetical order, typescript is removed last, so that its engine is compiled only once.
    for extension in $(printf '%s\n' "${!short_system_test[@]}" | sort); do check_without "$extension" "$core_tests"; done
}

# Extended suites that share a host starve each other and then miss deadlines. So all checkouts and users share one
# lock, which this process holds on descriptor 9 until it exits.
lock_host() {
    local file=${TMPDIR:-/tmp}/lockstep-long-tests.lock
    [ -e "$file" ] || (umask 022 && : >>"$file")
    exec 9<"$file" || die "test long: cannot open the lock $file"

    flock --nonblock 9 && return
    say "another ./dev test long is running on this host; waiting for it to finish"
    flock 9 || die "test long: cannot lock $file"
}

# test_long [--minutes N] [SUITE...]
test_long() {
    local suite chosen=() allowed=("${long_suites[@]}")
    while [ $# -gt 0 ]; do
        if [ "$1" = --minutes ]; then
            [[ ${2:-} =~ ^[1-9][0-9]*$ ]] || die "test long: --minutes needs a whole number, such as --minutes 15"
            minutes=$2
            allowed=("${randomised_suites[@]}")
            shift
        else
            chosen+=("$1")
        fi
        shift
    done

    [ ${#chosen[@]} -gt 0 ] || chosen=("${allowed[@]}")
    for suite in "${chosen[@]}"; do
        [[ " ${allowed[*]} " == *" $suite "* ]] ||
            die "test long: there is no suite '$suite'${minutes:+ with a time budget}; choose from: ${allowed[*]}"
    done

    lock_host
    # Children do not inherit the lock, so a process that a test leaves behind cannot block the next run.
    for suite in "${chosen[@]}"; do title="$suite tests" "long_$suite" 9<&-; done
}
