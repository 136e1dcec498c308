# SPDX-License-Identifier: Apache-2.0
dep_entities = declare_dependency(link_with: lib_entities, dependencies: dep_statemachine)

subdir('unit/runtime')
subdir('model/shards')
if not threads_alone
  subdir('unit/sandbox')
  subdir('model/explore')
  subdir('model/sim')
endif
subdir('bench')

# The fuzz targets allocate so much that filling the memory with a pattern would dominate their run time.
unfilled = {'MALLOC_PERTURB_': '0'}
extension_tests += {
  'directory': meson.current_source_dir(),
  'fuzz': {
    'entity_methods': {'dependencies': [dep_rig], 'env': unfilled, 'thinning': '80'},
    'entity_state': {'dependencies': [dep_zoo], 'env': unfilled, 'thinning': '2'},
    'entity_text': {'dependencies': [dep_zoo], 'env': unfilled, 'thinning': '4'},
  },
  'system': {
    'builds_shop': ['entity_versions', 'TwoShards'],
    'entities_clients': ['entity_clients'],
    'entities_commands': ['entities', 'Commands'],
    'entities_faults': ['entities', 'Faults'],
    'entities_guide': ['entity_guide'],
    'entities_http': ['http_entities', 'Paths'],
    'entities_http_clients': ['entity_http_clients'],
    'entities_kit': ['entity_kit', 'Commands', 'Replay'],
    'entities_limits': ['entity_limits'],
    'entities_migrations': ['entity_migrations'],
    'entities_openapi': ['http_entities', 'Generated'],
    'entities_packages': ['entity_packages'],
    'entities_page': ['entity_page'],
    'entities_replies': ['replies'],
    'entities_shop': ['shop'],
    'entities_status': ['entities', 'Status'],
    'entities_tools': ['entity_tools'],
    'entities_versions': ['entity_versions', 'Runtimes', 'Metrics'],
    'kit_entities': ['entity_kit', 'Mistakes', 'Starters', 'CppStarters', 'Libraries'],
    'kit_invariants': ['entity_kit', 'Invariants'],
    'records': ['records'],
    'sandbox': ['sandbox'],
    'shard_clients': ['shard_clients'],
    'shard_guarantees': ['shard_guarantees'],
    'shard_operation': ['shard_operation'],
    'shards': ['shards', 'Commands', 'Draining', 'AnyNode', 'Outages', 'Backups'],
    'shards_tickets': ['shards', 'TicketShop', 'Go'],
    'tickets': ['tickets'],
  },
  'extended': [
    'entities_guide',
    'entities_http',
    'entities_http_clients',
    'entities_openapi',
    'entities_page',
    'kit_entities',
    'kit_invariants',
    'records',
    'shards_tickets',
    'tickets',
  ],
  'longest': [
    'builds_shop',
    'entities_guide',
    'entities_page',
    'kit_entities',
    'shard_clients',
    'shards',
    'shards_tickets',
  ],
  'asan': ['entities_commands', 'entities_http'],
  'asan_extended': ['entities_kit', 'entities_replies', 'entities_status', 'shards'],
  'benchmarks': meters,
}
