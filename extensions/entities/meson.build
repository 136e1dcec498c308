# SPDX-License-Identifier: Apache-2.0
subdir('runtime')
lib_entities = static_library(
  'entities',
  entities_sources,
  c_args: runtime_args,
  gnu_symbol_visibility: 'hidden',
  include_directories: inc,
  dependencies: runtime_dependencies,
)
runtimes += {'entities': lib_entities}

subdir('sandbox')
extension_build_files += files('build.sh') + sandbox_files
extension_template_files += files('templates/entities.c', 'templates/entities.cpp')

dep_relay = declare_dependency(
  link_with: static_library('relay', 'shards/rejoin.c', 'shards/relay.c', dependencies: dep_shards),
  dependencies: dep_shards,
)
extension_commands += {
  'names': [
    'machine_schema',
    'shard_list',
    'shard_add',
    'shard_rebalance',
    'shard_move',
    'shard_remove',
    'shard_rejoin',
    'shard_relay',
  ],
  'sources': files('cli/schema.c', 'cli/shard.c', 'cli/shard_list.c', 'cli/shard_relay.c'),
  'dependencies': dep_relay,
}
