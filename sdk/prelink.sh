#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# prelink.sh OBJECT SYMBOL COMMAND... - links a runtime into one object in which only SYMBOL is global, so that the
# application's names cannot collide with lockstep's. Debug information is stripped, because every node stores the
# plugin.
set -eu
object=$1 symbol=$2
shift 2
"$@" -r -nostdlib -Wl,--gc-sections,-u,"$symbol" -o "$object"

# The compiler knows the binutils for its target, which differ from the host's in a cross-build.
objcopy=$("$@" -print-prog-name=objcopy)
"$objcopy" --strip-debug --keep-global-symbol="$symbol" "$object"
