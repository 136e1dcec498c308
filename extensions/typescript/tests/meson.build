# SPDX-License-Identifier: Apache-2.0
extension_tests += {
  'directory': meson.current_source_dir(),
  'system': {
    'rooms': ['rooms'],
    'typescript_cluster': ['typescript', 'InACluster'],
    'typescript_engine': ['typescript', 'Engine'],
    'typescript_library': ['typescript', 'Library', 'Builds'],
    'typescript_steps': ['typescript_steps'],
  },
  'extended': ['rooms'],
  'asan': ['typescript_engine'],
}
