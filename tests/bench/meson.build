# SPDX-License-Identifier: Apache-2.0
benchmarks = [lockstep_exe, lockstep_faults, transcode_module, machine_kv, machine_etcd_api, in_flight, dump_log]
foreach name, dependencies : {
  'delay': [dep_base, dep_threads],
  'grpc_codec': dep_proto,
  'load': [dep_base, dep_proto],
  'log': [dep_storage, dep_entries, dep_workers],
  'ring': dep_storage,
  'slow_flush': dep_threads,
  'storage': [dep_storage, dep_entries, dep_workers],
  'turns': dep_statemachine,
  'watchers': [dep_base, dep_client],
}
  set_variable('bench_' + name, executable('bench_' + name, name + '.c', dependencies: dependencies))
  benchmarks += get_variable('bench_' + name)
endforeach
if has_sql
  benchmarks += [
    machine_sql,
    executable('bench_dqlite_load', 'dqlite_load.c', dependencies: dep_base),
    executable('bench_statements', 'statements.c', dependencies: [dep_direct, dep_sqlite]),
  ]
endif
foreach name : ['chores', 'meters', 'players']
  benchmarks += shared_module(name, name + '.c', name_prefix: '', dependencies: dep_machine)
endforeach
benchmarks += shared_module(
  'poisoned_kv',
  '../system/poisoned_kv.c',
  name_prefix: '',
  include_directories: inc,
  dependencies: dep_machine,
)
if not has_grpc
  subdir_done()
endif

# The counts of cost.json are those of gcc with -O2.
if cc.get_id() == 'gcc' and get_option('optimization') == '2' and cc.has_header(
  'valgrind/callgrind.h',
  required: get_option('tests'),
)
  cost = [
    shared_module('baton', 'baton.c', name_prefix: '', dependencies: dep_dl),
    bench_load,
    lockstep_exe,
    machine_kv,
    system_stubs,
  ]
  test(
    'cost',
    python3,
    args: files('cost'),
    suite: 'system',
    env: system_variables,
    depends: cost,
    timeout: 300,
    priority: 1,
  )
  alias_target('cost', cost)
  benchmarks += cost
endif
alias_target('benchmarks', benchmarks, system_stubs)
