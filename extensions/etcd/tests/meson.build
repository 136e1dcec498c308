# SPDX-License-Identifier: Apache-2.0
# The state machine, linked in instead of loaded as a plugin.
dep_etcd_inside = declare_dependency(
  include_directories: inc,
  dependencies: [dep_statemachine, dep_direct],
  link_with: static_library(
    'etcd_inside',
    'support/etcd_inside.c',
    etcd_api_sources,
    dependencies: dep_pb,
    include_directories: inc,
    override_options: separate_objects,
  ),
)
test(
  'statemachine_etcd_api',
  executable('test_statemachine_etcd_api', 'unit/test_etcd_api.c', dependencies: [dep_etcd_inside, dep_unit]),
  suite: ['unit', 'slow'],
  env: test_env,
  timeout: 120,
)
test(
  'etcd_key_ranges',
  executable('test_etcd_key_ranges', 'unit/test_key_ranges.c', '../cli/key_ranges.c', dependencies: [dep_base, dep_unit]),
  suite: 'unit',
  env: test_env,
)

extension_tests += {
  'directory': meson.current_source_dir(),
  # This target allocates so much that filling the memory with a pattern would dominate its run time.
  'fuzz': {'etcd_api': {'dependencies': [dep_etcd_inside], 'env': {'MALLOC_PERTURB_': '0'}, 'thinning': '4'}},
  'system': {
    'etcd_clients': ['etcd_clients', 'Etcdctl'],
    'etcd_compare': ['etcd_compare', 'Short'],
    'etcd_export': ['etcd_export', 'Export'],
    'etcd_export_disturbed': ['etcd_export', 'Disturbed'],
    'etcd_faults': ['etcd_faults', 'Faults'],
    'etcd_guide': ['etcd_guide'],
    'etcd_import': ['etcd_import', 'Import', 'Guide'],
    'etcd_libraries': ['etcd_clients', 'Libraries'],
  },
  'extended': ['etcd_libraries', 'etcd_export'],
  'asan': ['etcd_export'],
  'asan_extended': ['etcd_compare'],
}
