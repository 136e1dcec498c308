#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# prelink.sh OBJECT SYMBOL COMMAND... - links a runtime into one object, in which only SYMBOL is global. So the author's
# names never collide with lockstep's. Every node stores the machine's file, so the debugging data is left out.
set -eu
object=$1 symbol=$2
shift 2
"$@" -r -nostdlib -Wl,--gc-sections,-u,"$symbol" -o "$object"
objcopy --strip-debug --keep-global-symbol="$symbol" "$object"
