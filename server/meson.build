# SPDX-License-Identifier: Apache-2.0
subdir('node')
subdir('front')

# The process around a node and its client port.
lib_server = static_library('server',
  'credentials.c',
  'diagnostics.c',
  'loop.c',
  'machine_process.c',
  'options.c',
  'park.c',
  'processes.c',
  'server.c',
  'strikes.c',
  'threads.c',
  include_directories: inc,
  dependencies: [dep_node, dep_front, dep_uv])
dep_server = declare_dependency(include_directories: inc, link_with: lib_server, dependencies: [dep_node, dep_front, dep_uv])
