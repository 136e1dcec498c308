# SPDX-License-Identifier: Apache-2.0
lib_transport = static_library('transport', 'peer_message.c', 'receive.c', 'sendq.c', 'tcp.c', 'tcp_accept.c', 'tcp_dial.c', 'tcp_unidentified.c',
  'local.c', 'local_source.c', 'local_unix.c',
  dependencies: [dep_base, dep_proto, dep_raft, dep_storage, dep_uv], include_directories: inc)
dep_transport = declare_dependency(include_directories: inc, link_with: lib_transport,
  dependencies: [dep_base, dep_proto, dep_raft, dep_storage, dep_uv])
