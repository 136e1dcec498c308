# SPDX-License-Identifier: Apache-2.0
# Declare each test in tests/unit/<directory>/meson.build, like this:
#   test('raft_log', executable('test_raft_log', 'test_log.c', dependencies: [dep_raft, dep_unit]),
#     suite: 'unit', env: test_env, timeout: 120)
foreach folder : ['base', 'proto', 'storage', 'transport', 'statemachine', 'server', 'client', 'cli']
  subdir(folder)
endforeach
if not threads_alone
  foreach folder : ['raft', 'scenario', 'conformance']
    subdir(folder)
  endforeach
endif
