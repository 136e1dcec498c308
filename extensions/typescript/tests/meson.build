# SPDX-License-Identifier: Apache-2.0
extension_tests += {
  'directory': meson.current_source_dir(),
  'system': {
    'rooms': ['rooms'],
    'typescript_cluster': ['typescript', 'InACluster'],
    'typescript_engine': ['typescript', 'Engine'],
    'typescript_guide': ['typescript_guide'],
    'typescript_library': ['typescript', 'Library', 'Builds'],
    'typescript_steps': ['typescript_steps'],
  },
  'extended': ['rooms', 'typescript_guide'],
  'asan': ['typescript_engine'],
}
