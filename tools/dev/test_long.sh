# SPDX-License-Identifier: Apache-2.0
# ./dev test long: the extended test suites. Each PART is a function long_PART.

long_parts=(mutants seeds loops soak stalls asan endurance fuzz etcd programs large state upgrade
    packages kubernetes debian13 tarball arm64)
randomised_parts=(seeds soak stalls endurance fuzz) # these accept a time budget

# has_root PART: counts the part as skipped unless this is root
has_root() {
    [ "$(id -u)" != 0 ] || return 0
    skip "$1" "this suite needs root: sudo ./dev test long $1"
    return 1
}

long_mutants() {
    ensure build test typescript node system
    check "mutants" python3 tests/mutants/run.py
}

long_seeds() {
    local seed=$SRANDOM budget=${minutes:-20}
    local sim=(./dev sim --seeds 100000 --first-seed "$seed") machines=build/O2/tests/model/sim
    local half=$(((budget + 1) / 2)) quarter=$(((budget + 3) / 4))
    ensure build test
    built || return

    check "sim: kv from seed $seed" "${sim[@]}" --minutes "$half"
    check "sim: entities from seed $seed" "${sim[@]}" --minutes "$quarter" \
        --machine "$machines/accounts1.so" --second "$machines/accounts2.so"
    check "sim: timers and jobs from seed $seed" "${sim[@]}" --minutes "$quarter" \
        --machine "$machines/locks1.so" --second "$machines/locks2.so"

    # The remaining checks have a fixed length, so a time budget goes to the simulator alone.
    [ -z "$minutes" ] || return 0
    LOCKSTEP_SEED=$seed suites build "$jobs" --no-suite system
    check "power cuts from seed $seed" ./dev powercut --images 10000 --first-seed "$seed"
    check "sim: the same runs with gcc and clang, -O2 and -O0" ./dev sim --same 50
}

long_loops() {
    ensure build test
    built && LOCKSTEP_FULL=1 timeout_multiplier=15 suites build "$jobs" --no-suite system --no-suite smoke
}

long_soak() {
    local -x LOCKSTEP_FULL=1
    local timeout_multiplier=15 system_jobs=$jobs
    ensure build test typescript node system soak
    built || return
    test_system --suite smoke --suite system
}

long_stalls() {
    local before_tests=(python3 tests/stall.py)
    has_root stalls || return 0
    ensure build test typescript node system
    built && test_system
}

long_asan() {
    ensure build test sanitize typescript node system
    start_sanitized_build build/asan address,undefined 1
    finish_check && test_sanitized build/asan
}

long_endurance() {
    local -x LOCKSTEP_FULL=1 LOCKSTEP_MINUTES=${minutes:-60}
    ensure build test
    built && check "$LOCKSTEP_MINUTES minutes of load with faults" system_python tests/system/test_endurance.py
}

long_fuzz() {
    local targets=(tests/fuzz/fuzz_*.c) seconds=60
    local rounds=$(((${#targets[@]} + processors - 1) / processors))
    if [ -n "$minutes" ]; then seconds=$(((60 * minutes + rounds - 1) / rounds)); fi
    ensure build test sanitize
    check "fuzz each target for $seconds s" ./dev fuzz "$seconds"
}

long_etcd() {
    local -x LOCKSTEP_FULL=1
    ensure build test typescript node system
    built || return
    check "etcd 3.4 and 3.5: Debian's packages, unpacked" system_python -m harness.etcd 3.4 3.5
    check "etcd-api beside etcd 3.4" system_python tests/system/test_etcd_compare.py Etcd34
    check "etcd-api beside etcd 3.5" system_python tests/system/test_etcd_compare.py Etcd35
    check "etcd-api under faults" system_python tests/system/test_etcd_faults.py ManyFaults
    check "import from etcd 3.5" system_python tests/system/test_etcd_import.py Import
    check "export to etcd 3.5" system_python tests/system/test_etcd_export.py
    check "the benchmark of etcd's troubles, briefly" system_python tests/system/test_etcd_import.py Troubles
    check "the benchmarks of docs/performance.md, briefly" \
        system_python tests/system/test_etcd_import.py PerformancePage
}

long_programs() {
    local -x LOCKSTEP_FULL=1
    ensure build test typescript node system programs postgres
    built || return
    check "services of Dapr, Google and gRPC (npm's registry)" system_python tests/system/test_published.py
    has_micromamba programs || return 0
    check "Kubernetes, Traefik and grpcurl: from conda-forge" system_python -m harness.conda || return
    check "grpcurl, Traefik and Patroni" system_python tests/system/test_etcd_programs.py
    check "docs/service.md, with grpcurl" system_python tests/system/test_guide.py ServiceWithGrpcurl
    check "etcd 3.4: Debian's package, unpacked" system_python -m harness.etcd 3.4
    check "Kubernetes and kubeadm" system_python tests/system/test_etcd_kubernetes.py
}

long_large() {
    local -x LOCKSTEP_FULL=1
    ensure build test typescript node system
    has_micromamba large || return 0
    built && check "Kubernetes: from conda-forge" system_python -m harness.conda || return
    check "etcd 3.5: Debian's package, unpacked" system_python -m harness.etcd 3.5
    check "a large Kubernetes, moved to etcd and back" system_python tests/system/test_etcd_large.py
}

long_state() {
    local -x LOCKSTEP_FULL=1
    has_root state || return 0
    ensure build test
    built && check "little memory and a slow disk" system_python tests/system/test_state_faults.py
    built && check "a state of four times the memory" system_python tests/system/test_large_state.py
}

long_upgrade() {
    local -x LOCKSTEP_FULL=1
    local machine
    ensure build test typescript node system upgrade
    built || return
    check "backups and data directories of all releases" system_python tests/system/test_builds.py Samples
    for machine in Kv Etcd TypeScript Shop; do
        check "upgrade from the last release: $machine" system_python tests/system/test_upgrade.py "$machine"
    done
}

long_packages() {
    local -x LOCKSTEP_FULL=1
    has_root packages || return 0
    has_micromamba packages || return 0
    ensure build test typescript node system debs root image install release
    built && check "packages and image: build" ./dev package || return
    check "packages: lintian, and systemd in a new root" system_python tests/system/test_packages.py
}

long_kubernetes() {
    local -x LOCKSTEP_FULL=1
    has_root kubernetes || return 0
    has_micromamba kubernetes || return 0
    ensure build test typescript node system debs root image kubelet
    built && check "Kubernetes and Helm: from conda-forge" system_python -m harness.conda || return
    check "Prometheus: Debian's package, unpacked" system_python -m harness.prometheus
    check "packages and image: build" ./dev package || return
    check "the chart on Kubernetes" system_python tests/system/test_kubernetes.py
}

long_debian13() {
    has_root debian13 || return 0
    ensure root
    check "Debian 13" tests/new_debian.sh trixie './dev demo && ./dev test && ./dev test system'
}

long_tarball() {
    has_micromamba tarball || return 0
    ensure build test typescript node tarball bare
    check "the archive: build" dist/tarball.py build/package || return
    check "the archive: as an ordinary user in a bare root" system_python tests/system/test_tarball.py
}

long_arm64() {
    ensure build test root arm64
    check "arm64: cross-build" tests/arm64.sh build || return
    check "arm64: the demo under qemu-user" tests/arm64.sh run build/arm64/lockstep-demo
    built && check "arm64: move a cluster to this host" tests/arm64.sh run \
        env LOCKSTEP_BUILD="$PWD/build" /usr/bin/python3 -B tests/system/test_architecture.py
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

# test_long [--minutes N] [PART...]
test_long() {
    local part chosen=() allowed=("${long_parts[@]}")
    while [ $# -gt 0 ]; do
        if [ "$1" = --minutes ]; then
            [[ ${2:-} =~ ^[1-9][0-9]*$ ]] || die "test long: --minutes needs a whole number, such as --minutes 15"
            minutes=$2
            allowed=("${randomised_parts[@]}")
            shift
        else
            chosen+=("$1")
        fi
        shift
    done

    [ ${#chosen[@]} -gt 0 ] || chosen=("${allowed[@]}")
    for part in "${chosen[@]}"; do
        [[ " ${allowed[*]} " == *" $part "* ]] ||
            die "test long: there is no part '$part'${minutes:+ with a time budget}; choose from: ${allowed[*]}"
    done

    lock_host
    # Children do not inherit the lock, so a process that a test leaves behind cannot block the next run.
    for part in "${chosen[@]}"; do title="$part tests" "long_$part" 9<&-; done
}
