# SPDX-License-Identifier: Apache-2.0
foreach name : ['compress', 'configuration', 'crash', 'damage', 'decision', 'epoch', 'full', 'identity', 'inspect', 'kv_lmdb_check', 'levels', 'life', 'ring', 'rot', 'snapshot', 'storage', 'threads', 'times', 'version_file']
  test('storage_' + name, executable('test_storage_' + name, 'test_' + name + '.c',
      dependencies: [dep_storage, dep_blocks, dep_store, dep_lives, dep_sim, dep_workers, dep_unit]),
    suite: 'unit', env: test_env, timeout: 240)
endforeach
