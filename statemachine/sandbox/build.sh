#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# build.sh FOLDER native|sandbox FLAGS SOURCE... - the compilers' part of `lockstep machine build`.
set -euf
work=$1 mode=$2 flags=$3
shift 3
if [ "$mode" != native ]; then
    printf 'this program has no sandbox; add --native' >"$work/why"
    exit 2
fi
# shellcheck disable=SC2086 # the flags are several words
cc -O2 -Wall -shared -fPIC -fvisibility=hidden -ffp-contract=off -I"$work" $flags "$@" -o "$work/machine.so" -Wl,--as-needed -lm
