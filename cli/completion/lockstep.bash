# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash
# Completion for bash. The line is split here, because COMP_WORDS breaks HOST:PORT apart.
_lockstep() {
    local line=${COMP_LINE:0:COMP_POINT} words
    IFS=$' \t' read -ra words <<<"$line"
    [[ $line == *' ' ]] && words+=('')
    mapfile -t COMPREPLY < <("${1/#\~/$HOME}" complete -- "${words[@]:1}" 2>/dev/null)
}
complete -o default -F _lockstep lockstep
