#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# link.sh OBJECT RUNTIME HEAP MATH SQLITE COMPILER... - links four static libraries into one object, in which only the
# functions of lockstep/sql.h and sqlite3.h are global.
# shellcheck disable=SC2086 # lists of flags are split into words on purpose
set -eu
object=$1 runtime=$2 heap=$3 math=$4 sqlite=$5
shift 5
ar=$("$@" -print-prog-name=ar) nm=$("$@" -print-prog-name=nm) objcopy=$("$@" -print-prog-name=objcopy)
trap 'rm -f "$object.a" "$object.sqlite.o"' EXIT

# Leave out the operating system's VFS and FTS3; wrappers.c replaces their entry points.
cp "$sqlite" "$object.a"
unwanted=$("$ar" t "$sqlite" | grep -E '^(os_unix|fts3)')
"$ar" d "$object.a" $unwanted

# SQLite is first linked alone, so that only its own calls go to the wrappers.
wraps=$("$nm" "$runtime" | sed -n 's/.* T __wrap_\([A-Za-z0-9_]*\)$/-Wl,--wrap=\1/p')
"$@" -r -nostdlib $wraps -Wl,--whole-archive "$object.a" -Wl,--no-whole-archive -o "$object.sqlite.o"
"$objcopy" --wildcard --globalize-symbol='fts5*Function' "$object.sqlite.o" # for fulltext.c
"$objcopy" --wildcard --globalize-symbol='json*Func' "$object.sqlite.o"     # for json.c
"$@" -r -nostdlib -Wl,-u,lockstep_sql_load "$object.sqlite.o" "$runtime" "$math" "$heap" -o "$object"

# These functions would outlast a call, reveal earlier calls, or remove a safeguard. A plugin that uses one fails to build.
forbidden=
for name in auto_extension config shutdown test_control vfs_register vfs_unregister status status64 hard_heap_limit64 \
    soft_heap_limit soft_heap_limit64 enable_shared_cache progress_handler rollback_hook set_authorizer; do
    forbidden="$forbidden --localize-symbol=sqlite3_$name"
done

# `machine check` warns of variables in .data and .bss. It should report the author's, but not the runtime's.
"$objcopy" --strip-debug --wildcard --keep-global-symbol='lockstep_sql*' --keep-global-symbol='sqlite3_*' $forbidden \
    --rename-section .data=.sql_data --rename-section .data.rel=.sql_data --rename-section .data.rel.local=.sql_data \
    --rename-section .bss=.sql_bss "$object"
