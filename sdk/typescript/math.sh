#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# math.sh OBJECT LIBC COMPILER... - extracts only the functions of JavaScript's Math from musl's static library.
# glibc's results depend on the CPU and on the release, so replicas could diverge (TS3).
set -eu
object=$1 library=$2 required='' kept=''
shift 2
ld=$("$@" -print-prog-name=ld)
objcopy=$("$@" -print-prog-name=objcopy)

for name in acos acosh asin asinh atan atan2 atanh cbrt ceil cos cosh exp expm1 fabs floor fmax fmin fmod hypot log \
    log10 log1p log2 lrint pow round sin sinh sqrt tan tanh trunc; do
    required="$required --require-defined=$name" kept="$kept --keep-global-symbol=$name"
done
# shellcheck disable=SC2086 # lists of flags
"$ld" -r $required "$library" -o "$object" && "$objcopy" $kept "$object"
