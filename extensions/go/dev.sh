# SPDX-License-Identifier: Apache-2.0
# dev.sh - the extended suite `go`.
# ./dev reads this file after those of tools/dev.
# shellcheck shell=bash

extension_help+='
  test long go             an extended suite:
      go                     state machines in Go, with the current Go and the libraries of Debian (needs micromamba)'

long_suites+=(go)
bench_packages+=([languages]="system golibs")
short_system_test+=([go]=system_go_without_go)
regression_preparations+=([go]=install_go_for_tests)

install_go_for_tests() {
    has_micromamba "state machines in Go" || return
    ensure golibs
    check "Go: from conda-forge, with Debian's libraries" system_python -m harness.go
}

long_go() {
    local file
    has_micromamba "state machines in Go" || return 0
    ensure build test typescript node system prost
    built && install_go_for_tests || return

    for file in extensions/go/tests/system/test_go*.py; do check "${file##*/}" system_python "$file"; done
}
