# SPDX-License-Identifier: Apache-2.0
# The test calls `lockstep machine build` when it runs, so that building the tree needs none of the sandbox's tools.
test('sandbox', executable('test_sandbox', 'test_sandbox.c', link_depends: lockstep_exe, dependencies: [dep_zoo, dep_unit],
    c_args: ['-DSOURCE="' + meson.project_source_root() + '"', '-DBUILD="' + meson.project_build_root() + '"']),
  suite: 'unit', env: test_env, timeout: 300)
