# SPDX-License-Identifier: Apache-2.0
lib_shards = static_library(
  'shards',
  'group.c',
  'marks.c',
  dependencies: dep_base,
  include_directories: inc,
)
dep_shards = declare_dependency(include_directories: inc, link_with: lib_shards, dependencies: dep_base)
