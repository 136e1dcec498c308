# SPDX-License-Identifier: Apache-2.0
lib_raft = static_library(
  'raft',
  'raft.c',
  'election.c',
  'follower.c',
  'replication.c',
  'read.c',
  'snapshot.c',
  'transfer.c',
  'membership.c',
  'configuration.c',
  'progress.c',
  'flow.c',
  'log.c',
  'persist.c',
  'quorum.c',
  'send.c',
  dependencies: dep_base,
  include_directories: inc,
)
dep_raft = declare_dependency(include_directories: inc, link_with: lib_raft, dependencies: [dep_base])
