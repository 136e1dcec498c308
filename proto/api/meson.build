# SPDX-License-Identifier: Apache-2.0
# This library is linked into users' plugins as part of the runtime, so it may depend only on base/.
pb_messages = custom_target(
  input: ['generate.py', api_descriptors],
  output: ['pb_messages.h', 'pb_tables.h'],
  command: [python, '@INPUT@', '@OUTPUT@'],
)
lib_pb = static_library(
  'pb',
  'methods.c',
  'pb.c',
  'shard_map.c',
  pb_messages,
  c_args: ['-ffunction-sections', '-fdata-sections'],
  gnu_symbol_visibility: 'hidden',
  include_directories: inc,
)
dep_pb = declare_dependency(sources: pb_messages[0], link_with: lib_pb, dependencies: dep_base)
