# SPDX-License-Identifier: Apache-2.0
# ./dev test long: the extended test suites. Each SUITE is a function long_SUITE. A part of a suite that cannot run on
# this host is skipped, and the other parts still run.
#
# The weekly workflow gives each suite 90 minutes on two cores, so its checks may take 75 and its builds the rest.

long_suites=(seeds soak stalls endurance sanitizers mutants upgrade packages platforms)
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
            build/O2/kit/sim/lockstep-sim --seeds 1000000 --first-seed "$seed" --minutes "$share" "${@:3}"
    fi
}

long_seeds() {
    local budget end minutes_left seed=$SRANDOM machines=build/O2/tests/model/sim
    local total=${minutes:-$full_minutes} outside_system=(--no-suite system --no-suite extended)
    ensure build test
    built || return
    check "build/O2: gcc" compile_optimised kit/sim/lockstep-sim kv.so counter.so \
        tests/model/sim/{accounts,backfill,locks}{1,2}.so || return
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
    simulate "entities" 6 --machine "$machines/accounts1.so" --second "$machines/accounts2.so"
    simulate "timers and jobs" 5 --machine "$machines/locks1.so" --second "$machines/locks2.so"
    simulate "slow hosts" 4 --machine build/O2/kv.so --slow
    simulate "sustained load" 3 --machine build/O2/kv.so --sustained
    simulate "backfills" 2 --machine "$machines/backfill1.so" --second "$machines/backfill2.so"
    simulate "a plain state machine" 1 --machine build/O2/counter.so
}

long_soak() {
    local -x LOCKSTEP_FULL=1
    local budget timeout_multiplier=15 system_jobs=$jobs
    ensure build test typescript node system soak
    set_budget 100 "$full_minutes"
    built && test_system --suite smoke --suite system --suite extended
}

long_stalls() {
    local budget before_tests=(python3 tests/stall.py)
    has_root stalls || return 0
    ensure build test typescript node system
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
    local file
    ensure build test typescript node system
    built || return
    check "backups, data directories and plugins of releases" system_python tests/system/test_upgrade.py Samples Plugins
    check "upgrade to another runtime: Rust" system_python tests/system/test_runtimes.py Rust
    check "upgrade from the last release: kv" system_python tests/system/test_upgrade.py Kv
    for file in extensions/*/tests/system/test_*_upgrade.py; do
        [ ! -f "$file" ] || check "upgrade from the last release: ${file%%/tests/*}" system_python "$file"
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
    has_micromamba packages || return 0
    ensure build test typescript node tarball bare
    check_packages_and_chart

    check "the archive: build" tools/dist/tarball.py build/package || return
    check "the archive: as an ordinary user in a bare root" system_python tests/system/test_tarball.py
}

check_arm64() {
    ensure build test root arm64
    check "arm64: cross-build" tests/arm64.sh build || return
    check "arm64: the demo under qemu-user" tests/arm64.sh run build/arm64/lockstep-demo
    built && check "arm64: move a cluster to this host" tests/arm64.sh run \
        env LOCKSTEP_BUILD="$PWD/build" /usr/bin/python3 -B tests/system/test_architecture.py
}

long_platforms() {
    if has_root "Debian 13"; then
        ensure root
        check "Debian 13" tests/new_debian.sh trixie './dev demo && ./dev test && ./dev test system'
    fi

    check_arm64

    ensure sanitize # for clang
    check "sim: the same runs with gcc and clang, -O2 and -O0" ./dev sim --same 50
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
