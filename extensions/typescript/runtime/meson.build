# SPDX-License-Identifier: Apache-2.0
subdir('quickjs')
lib_typescript = static_library(
  'typescript',
  'date.c',
  'decode.c',
  'encode.c',
  'engine.c',
  'host.c',
  'random.c',
  meson.project_source_root() / 'base/hash_set.c',
  include_directories: inc,
  dependencies: [dep_quickjs_header, dep_xxhash.partial_dependency(compile_args: true)],
  override_options: ['optimization=2'] + separate_objects,
  pic: true,
  gnu_symbol_visibility: 'hidden',
)
