# SPDX-License-Identifier: Apache-2.0
test(
  'transport_peer_message',
  executable('test_transport_peer_message', 'test_peer_message.c', dependencies: [dep_transport, dep_unit]),
  suite: 'unit',
  env: test_env,
  timeout: 60,
)
ends = static_library('ends', 'ends.c', dependencies: [dep_fault_filter, dep_certificates, dep_unit_threads])
foreach name : ['tcp', 'tcp_names', 'tcp_tls', 'fault']
  threads = name in ['tcp', 'tcp_names']
  test(
    'transport_' + name,
    executable(
      'test_transport_' + name,
      'test_' + name + '.c',
      link_with: ends,
      dependencies: [dep_fault_filter, dep_certificates, dep_clock, threads ? dep_unit_threads : dep_unit],
      link_args: ['-Wl,--wrap=setsockopt'] + (name == 'tcp_names' ? ['-Wl,--wrap=getaddrinfo'] : []),
    ),
    suite: 'unit',
    env: test_env,
    timeout: 120,
  )
endforeach
test(
  'transport_local_unix',
  executable('test_transport_local_unix', 'test_local_unix.c', dependencies: [dep_transport, dep_clock, dep_unit]),
  suite: 'unit',
  env: test_env,
  timeout: 120,
)
test(
  'transport_local',
  executable('test_transport_local', 'test_local.c', 'local_rig.c', dependencies: [dep_transport, dep_unit]),
  suite: 'unit',
  env: test_env,
  timeout: 120,
)
