# SPDX-License-Identifier: Apache-2.0
foreach name : ['entity_text', 'output'] + (get_variable('has_sql', false) ? ['sql_script'] : [])
  test(
    'cli_' + name,
    executable('test_cli_' + name, 'test_' + name + '.c', dependencies: [dep_cli, dep_unit]),
    suite: 'unit',
    env: test_env,
  )
endforeach
# Under TSan, the default 1 TiB map does not fit if the kernel loads the libraries at low addresses.
program_env = test_env + {'LOCKSTEP_TESTING_MAP': '16GiB', 'LOCKSTEP_BUILD': meson.project_build_root()}
test(
  'cli_program',
  python3,
  args: [files('test_program.py'), lockstep_exe, lockstep_faults],
  depends: machine_kv,
  suite: 'unit',
  env: program_env,
  timeout: 120,
)
