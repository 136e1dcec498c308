# SPDX-License-Identifier: Apache-2.0
# The node alone, without loop, threads or sockets: what the simulator runs too.
lib_node = static_library('node',
  'node.c',
  'birth.c',
  'blocks.c',
  'disk.c',
  'forwards.c',
  'limits.c',
  'members.c',
  'change.c',
  'observers.c',
  'peers.c',
  'proposals.c',
  'reads.c',
  'repair.c',
  'restarts.c',
  'snapshots.c',
  include_directories: inc,
  dependencies: [dep_base, dep_raft, dep_proto, dep_storage, dep_statemachine])
dep_node = declare_dependency(include_directories: inc, link_with: lib_node,
  dependencies: [dep_base, dep_raft, dep_proto, dep_storage, dep_transport, dep_statemachine])
