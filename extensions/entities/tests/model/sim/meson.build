# SPDX-License-Identifier: Apache-2.0
# The simulator of the core's tests runs the two versions of the accounts; see tests/model/sim/README.md.
accounts = []
foreach version : ['1', '2']
  accounts += shared_module(
    'accounts' + version,
    'accounts.c',
    c_args: '-DVERSION=' + version,
    name_prefix: '',
    dependencies: dep_machine,
    gnu_symbol_visibility: 'hidden',
  )
endforeach
test(
  'sim_accounts',
  sim_short,
  args: ['16', audited_sim, '--machine', accounts[0], '--second', accounts[1]],
  suite: ['sim'] + slow_suites,
  env: cpu_limit['300s'],
  timeout: blocked_timeout,
)
