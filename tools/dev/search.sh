# SPDX-License-Identifier: Apache-2.0
# The commands that search for bugs: fuzzers, the simulator, model checkers, power cuts and mutants.

# fuzz_target NAME SECONDS: each line of the output begins with the name, because targets run side by side
fuzz_target() {
    local samples corpora=("build/fuzz/corpus/$1")
    for samples in {.,extensions/*}/tests/fuzz/corpus/"$1"; do
        if [ -d "$samples" ]; then corpora+=("$samples"); fi
    done
    mkdir -p "${corpora[0]}" build/fuzz/findings

    "build/fuzz/tests/fuzz/fuzz_$1" -max_total_time="$2" -timeout=10 -rss_limit_mb=2048 -print_final_stats=1 \
        -verbosity=0 -artifact_prefix="build/fuzz/findings/$1-" "${corpora[@]}" 2>&1 | sed --unbuffered "s/^/$1: /"
    return "${PIPESTATUS[0]}"
}

# fuzz [TARGET] [SECONDS]
fuzz() {
    local wanted=${1:-} seconds=${2:-10} status=0 names=() program name
    if [[ $wanted =~ ^[0-9]+$ ]]; then seconds=$wanted wanted=; fi
    [[ $seconds =~ ^[0-9]+$ ]] || die "fuzz: '$seconds' is not a number of seconds; run ./dev help"

    ensure build test sanitize
    step "build the fuzz targets" make build/fuzz clang-22 -Dtests=enabled -Dfuzz=true \
        -Db_sanitize=address,undefined -Db_lundef=false \
        '-Dc_args=-fno-sanitize-recover=all -fsanitize=fuzzer-no-link'

    for program in build/fuzz/tests/fuzz/fuzz_*; do
        if [ ! -f "$program" ]; then continue; fi # the directories of object files have such names too
        name=${program##*/fuzz_}
        if [ -z "$wanted" ] || [ "$name" = "$wanted" ]; then names+=("$name"); fi
    done
    [ ${#names[@]} -gt 0 ] || die "fuzz: no target '$wanted'; they are tests/fuzz/fuzz_NAME.c, also in extensions/"

    # A fuzzer uses only one CPU, so several targets run at a time.
    say "fuzz each target for $seconds s; the corpora are kept in build/fuzz/corpus/"
    export -f fuzz_target
    printf '%s\n' "${names[@]}" |
        "${no_aslr[@]}" xargs --max-procs "$processors" -I NAME bash -c "fuzz_target NAME $seconds" || status=1

    [ "$status" -eq 0 ] || say "the failing inputs are in build/fuzz/findings/"
    return "$status"
}

# same_runs SEEDS: checks that a simulation depends on neither the compiler nor the optimisation level
same_runs() {
    [[ $1 =~ ^[0-9]+$ ]] || die "sim --same: expected a number of seeds; run ./dev help"
    build_optimised kit/sim/lockstep-sim kv.so
    make build/gcc-O0 gcc -Dtests=disabled -Doptimization=0
    make build/clang clang-22 -Dtests=disabled -Ddebug=false
    make build/clang-O0 clang-22 -Dtests=disabled -Doptimization=0
    tests/model/sim/same.sh "$1" build/O2 build/gcc-O0 build/clang build/clang-O0
}

# The state machines that the simulator upgrades between PATH1.so and PATH2.so, as "DESCRIPTION=PATH".
simulated_upgrades=("timers and jobs=tests/model/sim/locks" "backfills=tests/model/sim/backfill"
    "tables=tests/model/sim/indexes")

# Prints the build targets of the simulator and its state machines.
simulator_targets() {
    local upgrade
    printf '%s\n' tests/model/sim/audited-sim kv.so counter.so
    for upgrade in "${simulated_upgrades[@]}"; do printf '%s\n' "${upgrade#*=}"{1,2}.so; done
}

sim() {
    local targets
    if [ "${1:-}" = --same ]; then
        same_runs "${2:-}"
        return
    fi

    mapfile -t targets < <(simulator_targets)
    build_optimised "${targets[@]}"
    exec build/O2/tests/model/sim/audited-sim --machine build/O2/kv.so "$@"
}

# explore MODEL [ARGUMENT...]
explore() {
    build_optimised "tests/model/explore/$1"
    exec "build/O2/tests/model/explore/$1" "${@:2}"
}

powercut() {
    build_for_tests tests/model/powercut/powercut tests/model/powercut/recorder.so
    LD_PRELOAD=build/tests/model/powercut/recorder.so exec build/tests/model/powercut/powercut "$@"
}

mutants() {
    ensure build test typescript node system
    exec python3 tests/mutants/run.py "$@"
}
