# SPDX-License-Identifier: Apache-2.0
extension_tests += {
  'directory': meson.current_source_dir(),
  'system': {
    'rooms': ['rooms'],
    'typescript_cluster': ['typescript', 'InACluster'],
    'typescript_engine': ['typescript', 'Engine'],
    'typescript_guide': ['typescript_guide'],
    'typescript_library': ['typescript', 'Library', 'Builds'],
    'typescript_migrations': ['typescript_migrations'],
    'typescript_page': ['typescript_page'],
    'typescript_steps': ['typescript_steps'],
    'typescript_tools': ['typescript_tools'],
  },
  'extended': ['rooms', 'typescript_guide', 'typescript_page'],
  'asan': ['typescript_engine'],
}
