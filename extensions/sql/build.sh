# SPDX-License-Identifier: Apache-2.0
# build.sh - the part of `lockstep machine build` that links SQLite into a state machine.
# sdk/build.sh reads this file, and shares its variables and functions.
# shellcheck shell=sh disable=SC2034,SC2154 # the variables are those of sdk/build.sh

prepare_sql() {
    [ -f "$work/sql/liblockstep-sql.a" ] || refuse "this lockstep was built without SQL; run './dev build' in its" \
        "source directory, or configure meson with -Dsql=enabled; both need Debian's libsqlite3-dev"
    mv "$work/include/sqlite3.h" "$work"
    languages="$languages sql"
}

add_sql_library() { compile_native_archive "$work/sql/liblockstep-sql.a"; }
