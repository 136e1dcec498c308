# SPDX-License-Identifier: Apache-2.0
lib_transport = static_library(
  'transport',
  'peer_message.c',
  'tcp/receive.c',
  'tcp/sendq.c',
  'tcp/tcp.c',
  'tcp/accept.c',
  'tcp/dial.c',
  'tcp/unidentified.c',
  'shm/local.c',
  'shm/local_source.c',
  'shm/local_unix.c',
  dependencies: [dep_base, dep_proto, dep_raft, dep_storage, dep_uv],
  include_directories: inc,
  override_options: cold_code,
)
dep_transport = declare_dependency(
  include_directories: inc,
  link_with: lib_transport,
  dependencies: [dep_base, dep_proto, dep_raft, dep_storage, dep_uv],
)
