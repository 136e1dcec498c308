# SPDX-License-Identifier: Apache-2.0
# These files are embedded in the binary, and compiled by `lockstep machine build`.
sandbox_files = files(
  'bridge.c',
  'checks.awk',
  'guest.c',
  'lockstep.rs',
  'runtime.c',
  'runtime.h',
  'wasm2c.h',
)
