# SPDX-License-Identifier: Apache-2.0
# The test calls `lockstep machine build` when it runs, so that building the tree needs none of the sandbox's tools.
test_sandbox = executable('test_sandbox', 'test_sandbox.c', link_depends: lockstep_exe, dependencies: [dep_zoo, dep_unit],
  c_args: ['-DSOURCE="' + meson.project_source_root() + '"', '-DBUILD="' + meson.project_build_root() + '"'])
test('sandbox', test_sandbox, suite: 'unit', env: test_env, timeout: 300)
# This test spends its time in compilers, where a sanitizer finds nothing.
if get_option('b_sanitize') == 'none'
  test('sandbox_languages', test_sandbox, args: 'languages', suite: 'system', env: test_env, timeout: 600)
endif
