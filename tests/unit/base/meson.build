# SPDX-License-Identifier: Apache-2.0
foreach name : ['assert', 'config', 'dial', 'fds', 'hash_set', 'local_users', 'memory', 'numbers', 'queue', 'text']
  test(
    'base_' + name,
    executable(
      'test_base_' + name,
      'test_' + name + '.c',
      dependencies: [dep_base, name == 'queue' ? dep_unit_threads : dep_unit],
      link_args: name == 'fds' ? '-Wl,--wrap=geteuid' : [],
    ),
    suite: 'unit',
    env: test_env,
    timeout: 120,
  )
endforeach

test(
  'base_config_against_tomllib',
  python3,
  args: [files('config_against_tomllib.py'), executable('config_print', 'config_print.c', dependencies: dep_base)],
  suite: 'unit',
  env: test_env,
  timeout: 120,
)
