# SPDX-License-Identifier: Apache-2.0
# The crate is installed as source; the author's cargo builds it.
install_data(
  'Cargo.toml',
  'build.rs',
  'ffi.rs',
  'lib.rs',
  'panics.rs',
  'service.rs',
  'table.rs',
  install_dir: shared_directory / 'rust',
  install_tag: 'devel',
)
