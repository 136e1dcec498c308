# SPDX-License-Identifier: Apache-2.0
# The runtimes of machines contain this library, so it needs nothing but base/.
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
