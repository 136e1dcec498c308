#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# clippy.sh DIRECTORY - lints the Rust sources, and keeps compiler output in the directory.
# Most of these crates are single files without a Cargo.toml, so this script calls Clippy directly.
set -eu
out=$1
mkdir -p "$out"

# Some sources read these variables at compile time.
export CARGO_MANIFEST_DIR=. DESCRIPTORS=/dev/null VERSION=1

# The style lints change with every Rust release, so only the groups that find bugs are enabled.
clippy() {
    clippy-driver --sysroot "$(rustc --print sysroot)" --edition 2021 \
        --emit metadata --out-dir "$out" -L "$out" \
        -A clippy::all -D clippy::correctness -D clippy::suspicious -D unused "$@"
}

clippy --crate-type lib --crate-name lockstep_state sdk/rust/lib.rs
if [ -d extensions/entities ]; then
    clippy --crate-type lib --target wasm32-unknown-unknown extensions/entities/sandbox/lockstep.rs
fi
clippy sdk/rust/build.rs

# An extension may be missing.
sources() { find "$@" -name target -prune -o -name '*.rs' -print 2>/dev/null; }

sources examples tests extensions/*/examples extensions/*/tests | while read -r source; do
    # Compiling prost takes too long for CI, so the extended system tests lint the projects that need it.
    case $source in examples/templates/rust/* | examples/shop/rust/* | examples/users/rust/*) continue ;; esac
    case $source in tests/system/rust/* | tests/system/accounts/*) continue ;; esac

    if [ "${source##*/}" = build.rs ]; then
        clippy "$source"
    elif grep -q 'lockstep::' "$source"; then
        clippy --crate-type lib --target wasm32-unknown-unknown --extern lockstep "$source"
    else
        clippy --crate-type lib --extern lockstep_state "$source"
    fi
done
