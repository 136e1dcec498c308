# SPDX-License-Identifier: Apache-2.0
lib_watch = static_library(
  'watch',
  'history.c',
  'name_log.c',
  'prefix_tree.c',
  'topics.c',
  dependencies: dep_statemachine,
)
dep_watch = declare_dependency(link_with: lib_watch, dependencies: dep_statemachine)
