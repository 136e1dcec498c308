# SPDX-License-Identifier: Apache-2.0
lib_client = static_library(
  'lockstep-client',
  'answer.c',
  'attempt.c',
  'batch.c',
  'client.c',
  'deadline.c',
  'endpoint.c',
  'heap.c',
  'identity.c',
  'keys.c',
  'message.c',
  'members.c',
  'open.c',
  'operation.c',
  'request.c',
  'reroute.c',
  'search.c',
  'service.c',
  'session.c',
  'shards.c',
  'status.c',
  'stream.c',
  'stream_shards.c',
  'tail.c',
  'tail_reader.c',
  'wait.c',
  'watch.c',
  dependencies: [dep_base, dep_proto, dep_shared_ring, dep_threads],
  include_directories: inc,
  override_options: tool_code + separate_objects, # tests intercept calls between these files with --wrap
)
dep_client = declare_dependency(
  include_directories: inc,
  link_with: lib_client,
  dependencies: [dep_base, dep_proto, dep_shared_ring, dep_threads],
)

# The installed client is one shared library with all that it needs. It exports only the functions of client.h.
lib_client_shared = shared_library(
  'lockstep-client',
  link_whole: lib_client,
  dependencies: [dep_base, dep_proto, dep_shared_ring, dep_threads],
  link_args: '-Wl,--version-script=' + meson.current_source_dir() / 'client.map',
  link_depends: 'client.map',
  soversion: '1',
  install: true,
)
install_headers('../../sdk/include/lockstep/client.h', subdir: 'lockstep')

# Outside /usr, the dynamic linker finds the library only if the program records where it is.
import('pkgconfig').generate(
  lib_client_shared,
  name: 'lockstep-client',
  filebase: 'lockstep-client',
  description: 'The C client of lockstep',
  libraries: get_option('prefix') == '/usr' ? [] : ['-Wl,-rpath,${runpath}'],
  variables: ['runpath=${libdir}'],
  uninstalled_variables: ['runpath=${prefix}/clients/c'],
)
meson.override_dependency(
  'lockstep-client',
  declare_dependency(include_directories: '../../sdk/include', link_with: lib_client_shared),
)
