#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# manual.sh SIMULATOR VERSION - prints lockstep-sim.1, made from the program's own help.
set -eu
help=$("$1" --help)
printf '.TH LOCKSTEP-SIM 1 "" "lockstep %s"\n.nh\n.ad l\n' "$2"
printf '.SH NAME\nlockstep-sim \\- test a state machine on simulated clusters with faults\n'
printf '%s\n' "$help" | sed -E -e 's/-/\\-/g' \
    -e 's/^usage: /.SH SYNOPSIS\n/' \
    -e 's/^  runs /.SH DESCRIPTION\nlockstep\\-sim runs /' \
    -e 's/^  (\\-\S+( [^ ]+)?)  +/.TP\n.B \1\n/' \
    -e 's/^Exit: /.SH EXIT STATUS\n/'
printf '.SH SEE ALSO\n.BR lockstep (1)\n'
