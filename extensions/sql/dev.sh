# SPDX-License-Identifier: Apache-2.0
# dev.sh - the packages for `./dev bench sql`.
# ./dev reads this file after those of tools/dev.
# shellcheck shell=bash

extension_help+='
  bench sql [ARGS]         compare the state machine sql with SQLite and dqlite'

bench_packages+=([sql]="typescript dqlite" [features]="${bench_packages[features]} typescript")
short_system_test+=([sql]=system_sql_data)
