# SPDX-License-Identifier: Apache-2.0
# Messages and steps. A step prints one line, and writes its full output to build/logs/.

say() { printf 'dev: %s\n' "$*"; }
die() {
    printf 'dev: %s\n' "$*" >&2
    exit 2
}

# How much of a failed step's output is shown. In CI, the log files disappear with the host.
failure_lines=30
if [ "${CI:-}" = true ]; then failure_lines=100; fi

# step_line STATE NAME START: prints a step's line without a newline. START is a value of $SECONDS.
step_line() {
    local elapsed=$((SECONDS - $3))
    printf '%-9s %2d:%02d  %s' "$1" $((elapsed / 60)) $((elapsed % 60)) "$2"
}

# show_progress NAME START LOG: redraws the step's line with the latest "done/total" of ninja or meson, until killed
show_progress() {
    local count
    trap 'exit 0' TERM
    while kill -0 $$; do
        count=$(tail -n 5 "$3" | sed -nE 's|^[[ ]*([0-9]+/[0-9]+)[] ].*|\1|p' | tail -n 1)
        # The name is shortened, because a line that wraps cannot be redrawn.
        printf '\r%s\e[K' "$(step_line "${count:-...}" "${1:0:60}" "$2")"
        sleep 0.5 &
        wait $!
    done 2>/dev/null
}

# logged NAME COMMAND...: runs the command without input, prints one line for it, and sets $log to its log file
logged() {
    local name=$1 start=$SECONDS status=0 state=ok progress=''
    local words=${name//[^[:alnum:]]/ } file_name
    # shellcheck disable=SC2086 # the name is split into words on purpose
    printf -v file_name '%s-' ${words,,}
    log=build/logs/${file_name%-}.log

    mkdir -p build/logs
    : >"$log"
    # After `sudo ./dev`, the user must still be able to write logs.
    if [ -n "${SUDO_UID:-}" ] && [ "$EUID" = 0 ]; then chown "$SUDO_UID" build build/logs "$log"; fi

    if [ -t 1 ] && [ "${TERM:-dumb}" != dumb ]; then
        show_progress "$name" "$start" "$log" &
        progress=$!
    fi

    ("${@:2}") </dev/null >>"$log" 2>&1 || status=1 state=FAILED

    if [ -n "$progress" ]; then
        kill "$progress" 2>/dev/null || true
        wait "$progress" 2>/dev/null || true
        printf '\r\e[K'
    fi
    step_line "$state" "$name" "$start"
    echo
    return "$status"
}

show_log() {
    tail -n "$failure_lines" "$log" | sed 's/^/    /'
    say "the full output is in $log; the host's load average is $(cut -d ' ' -f 1-3 /proc/loadavg)"
}

# step NAME COMMAND...: like `logged`, and shows the end of the log if the command fails
step() {
    logged "$@" && return
    show_log
    return 1
}
