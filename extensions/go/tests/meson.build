# SPDX-License-Identifier: Apache-2.0
# The tests that need Go are run by `./dev test long go`.
extension_tests += {'directory': meson.current_source_dir(), 'system': {'go_without_go': ['go_tools', 'WithoutGo']}}
