# SPDX-License-Identifier: Apache-2.0
# These tests open a storage thousands of times. Filling its large buffers with a pattern, and returning them to the
# kernel after each close, would be most of the time.
reopeners = ['crash', 'corruption', 'kv_lmdb_check', 'incarnation', 'bit_flips', 'truncation']
reopen_env = {
  'MALLOC_PERTURB_': '0',
  'GLIBC_TUNABLES': 'glibc.malloc.trim_threshold=1073741824:glibc.malloc.mmap_threshold=33554432',
}
foreach name : [
  'ballast',
  'bit_flips',
  'compress',
  'configuration',
  'crash',
  'corruption',
  'lsm',
  'machine_change',
  'restore',
  'full',
  'identity',
  'inspect',
  'kv_lmdb_check',
  'levels',
  'incarnation',
  'ring',
  'snapshot',
  'storage',
  'threads',
  'times',
  'truncation',
  'version_file',
]
  test(
    'storage_' + name,
    executable(
      'test_storage_' + name,
      'test_' + name + '.c',
      dependencies: [
        dep_storage,
        dep_entries,
        dep_store,
        dep_exerciser,
        dep_sim,
        dep_workers,
        name in ['full', 'ring', 'threads'] ? dep_unit_threads : dep_unit,
      ],
    ),
    suite: name == 'full' ? ['unit', 'slow'] : 'unit',
    env: name in reopeners ? reopen_env + cpu_limit['240s'] : test_env,
    timeout: name in reopeners ? blocked_timeout : 240,
  )
endforeach
test(
  'storage_ring_reader',
  executable('test_storage_ring_reader', 'test_ring_reader.c', dependencies: [dep_storage, dep_entries, dep_unit]),
  suite: 'unit',
  env: test_env,
  timeout: 30,
)
test(
  'storage_ring_stress',
  executable(
    'test_storage_ring_stress',
    'test_ring_stress.c',
    dependencies: [dep_storage, dep_entries, dep_unit_threads],
  ),
  suite: 'unit',
  env: test_env,
  timeout: 120,
)
