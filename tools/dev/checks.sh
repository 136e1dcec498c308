# SPDX-License-Identifier: Apache-2.0
# Runs checks and meson tests, and counts their results for the summary.

# The settings of `suites`. A caller overrides them with local variables.
timeout_multiplier=3 # meson's timeouts must catch hangs, but tolerate a slow host
before_tests=()
setup=all                       # a test setup of tests/meson.build
title=tests                     # names the step of `suites`, and so its log
budget=()                       # options of tests/budget.py, which then runs the tests in place of meson
jobs=$((processors + 1))        # most tests compute, and a few wait
system_jobs=$((processors * 3)) # system tests wait for two thirds of their time

passed=0 failures=() skips=() unfinished=() notices=()
parts=()             # rows for tests/times.py: NAME=MILLISECONDS of CPU time
test_row_ms_min=2000 # the shorter tests of a step share one row

# Sets children_ms to the CPU time of all ended children of this shell or subshell.
read_children_ms() {
    local stat
    read -ra stat <"/proc/$BASHPID/stat"
    children_ms=$(((stat[15] + stat[16]) * 10))
}

# measured COMMAND...: runs the command, and writes its CPU time beside $log. It needs a subshell of its own.
measured() {
    local status=0
    "$@" || status=1
    read_children_ms && echo "$children_ms" >"$log.ms"
    return "$status"
}

# add_part NAME [MILLISECONDS]: adds a row for the CPU time that `measured` has left, minus what has rows of its own
add_part() {
    [ -s "$log.ms" ] || return 0
    local ms=$(($(<"$log.ms") - ${2:-0}))
    parts+=("$1=$((ms > 0 ? ms : 0))")
    rm "$log.ms"
}

# counted_step NAME COMMAND...: a step that counts as one pass or failure
counted_step() {
    local status=0
    step "$@" || status=1
    add_part "$1"
    if [ "$status" = 0 ]; then passed=$((passed + 1)); else failures+=("$1"); fi
    return "$status"
}

# check NAME COMMAND...: runs the command as a step, counts one pass or failure, and returns false after a failure
check() { counted_step "$1" measured "${@:2}"; }

background_log=build/logs/background.log

# start_check NAME COMMAND...: starts a check at a low priority, so that it uses the CPU time that the following steps
# leave idle. Call finish_check before you start another one.
start_check() {
    local log=$background_log
    mkdir -p build/logs
    rm -f "$log.passed"
    : >"$log"

    (
        trap 'exit 1' INT # a background job would ignore Ctrl-C
        local job=$BASHPID
        renice -n 10 -p "$job" >/dev/null
        measured "${@:2}" && : >"$log.passed"
    ) </dev/null >>"$log" 2>&1 &
    background_name=$1 background_pid=$!
}

follow_background() {
    tail --lines +1 --follow --sleep-interval 0.1 --pid "$background_pid" "$background_log"
    cp "$background_log.ms" "$log.ms" && [ -f "$background_log.passed" ]
}

# Waits for the check of start_check, and then behaves like `check`.
finish_check() { counted_step "$background_name" follow_background; }

# skip NAME REASON. CI must run every test, so there a skip is a failure.
skip() {
    if [ "${CI:-}" = true ]; then failures+=("$1: skipped: $2"); else skips+=("$1: $2"); fi
}

# check_with TOOL NAME COMMAND...: a check that is skipped on a host without the tool
check_with() {
    if type -P "$1" >/dev/null; then check "${@:2}"; else skip "$2" "$1 is not installed"; fi
}

# suites DIRECTORY JOBS [OPTION...]: runs and counts meson's tests, and shows the end of each failure's output
suites() {
    local directory=$1 jobs=$2 results=$1/meson-logs/testlog-timed.json
    local status=0 failed_before=${#failures[@]} listed_ms=0 result name ms reason
    local -x LOCKSTEP_TIMEOUT_MULTIPLIER=$timeout_multiplier
    shift 2

    local runner=(meson test -C "$directory" --no-rebuild --print-errorlogs --num-processes "$jobs"
        --wrapper "$PWD/tests/timed" --timeout-multiplier "$timeout_multiplier")
    if [ ${#budget[@]} -gt 0 ]; then
        runner=(python3 -B tests/budget.py "${budget[@]}" --jobs "$jobs" --timeout-multiplier "$timeout_multiplier"
            "$directory")
    fi

    : >"$results"
    logged "$directory: $title" measured "${before_tests[@]}" "${runner[@]}" --setup "$setup" "$@" || status=$?
    if [ ${#budget[@]} -gt 0 ]; then say "$(tail -n 1 "$log")"; fi

    while IFS=$'\t' read -r result name ms reason; do
        if [ "$ms" -ge "$test_row_ms_min" ]; then
            parts+=("$directory: $name=$ms")
            listed_ms=$((listed_ms + ms))
        fi

        case $result in
        OK)
            passed=$((passed + 1))
            if [ -n "$reason" ]; then notices+=("$name: $reason"); fi
            ;;
        EXPECTEDFAIL) passed=$((passed + 1)) ;;
        SKIP) skip "$directory: $name" "$reason" ;;
        UNFINISHED) unfinished+=("$directory: $name: $reason") ;;
        *) failures+=("$directory: $name${reason:+: $reason}") ;;
        esac
    done < <(python3 tests/results.py "$results")
    add_part "$directory: short $title" "$listed_ms"

    if [ ! -s "$results" ] || { [ "$status" -ne 0 ] && [ ${#failures[@]} -eq "$failed_before" ]; }; then
        failures+=("$directory: meson test $*")
        show_log
    elif [ ${#failures[@]} -gt "$failed_before" ]; then
        python3 tests/results.py --failures "$failure_lines" "$results"
        say "more output is in $log"
    fi
}

# summary [--record] LEVEL
summary() {
    echo
    read_children_ms && python3 tests/times.py "$@" "total=$children_ms" "${parts[@]}"
    report_counts
}

# Prints the notices, the checks that have not passed and the totals, and returns false if anything has failed.
report_counts() {
    local line
    for line in "${notices[@]}"; do say "notice: $line"; done
    for line in "${skips[@]}"; do say "skipped: $line"; done
    for line in "${unfinished[@]}"; do say "not finished: $line"; done
    for line in "${failures[@]}"; do say "failed: $line"; done
    printf '%d passed, %d failed%s%s\n' "$passed" ${#failures[@]} "${skips[0]:+, ${#skips[@]} skipped}" \
        "${unfinished[0]:+, ${#unfinished[@]} not finished}"
    [ ${#failures[@]} -eq 0 ]
}

# has_micromamba NAME: counts the check as skipped unless micromamba is installed
has_micromamba() {
    type -P micromamba >/dev/null && return
    skip "$1" "install micromamba: https://mamba.readthedocs.io"
    return 1
}
