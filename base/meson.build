# SPDX-License-Identifier: Apache-2.0
base_args = dep_isal.found() ? ['-DLOCKSTEP_HAVE_ISAL'] : []
lib_base = static_library(
  'base',
  'arena.c',
  'assert.c',
  'buffer.c',
  'config.c',
  'crc32c.c',
  'dial.c',
  'fds.c',
  'formats.c',
  'hash_set.c',
  'histogram.c',
  'json.c',
  'park.c',
  'pool.c',
  'queue.c',
  'random.c',
  'resolve.c',
  'text.c',
  'text_reader.c',
  'tsan.c',
  'users/local_users.c',
  'users/own_socket.c',
  'users/socket_owner.c',
  'volume.c',
  implicit_include_directories: false, # -Ibase would put base/assert.h before <assert.h>
  gnu_symbol_visibility: 'hidden',
  c_args: base_args,
  dependencies: dep_isal,
  include_directories: inc,
  override_options: separate_objects, # a plugin links only some of the objects, and must not need ISA-L
)
dep_base = declare_dependency(include_directories: inc, link_with: lib_base, dependencies: [dep_isal, dep_threads])
