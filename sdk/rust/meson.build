# SPDX-License-Identifier: Apache-2.0
# The crate is installed as source, and embedded for `machine new --rust`. The author's cargo builds it.
crate_files = files(
  'Cargo.toml',
  'build.rs',
  'export.rs',
  'ffi.rs',
  'json.rs',
  'key.rs',
  'lib.rs',
  'list_origins.rs',
  'message.rs',
  'panics.rs',
  'probe.rs',
  'schema.rs',
  'service.rs',
  'table.rs',
  'testing.rs',
  'unknown_fields.rs',
  'wire.rs',
)
install_data(crate_files, install_dir: shared_directory / 'rust', install_tag: 'devel')
