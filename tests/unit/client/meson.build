# SPDX-License-Identifier: Apache-2.0
dep_client_clock = declare_dependency(
  dependencies: [dep_client, dep_clock, dep_unit_threads],
  link_whole: static_library('client_clock', 'client_clock.c', dependencies: dep_client),
  link_args: ['-Wl,--wrap=epoll_wait', '-Wl,--wrap=lockstep_client_poll'],
)

# The fake cluster is a gRPC server in Python.
if has_grpc
  fake = static_library('fake', 'fake.c', dependencies: [dep_client, dep_unit_threads])
  foreach name : ['client', 'client_sessions', 'client_limits', 'client_batches']
    test(
      name,
      executable(
        'test_' + name,
        'test_' + name + '.c',
        link_with: fake,
        dependencies: [dep_client_clock, dep_unit],
        link_args: ['-Wl,--wrap=grpc_client_start', '-Wl,--wrap=grpc_client_cancel'],
      ),
      args: [files('fake_cluster.py'), meson.project_source_root() / 'proto'],
      suite: 'unit',
      env: test_env,
      timeout: 120,
    )
  endforeach
else
  test('client', skip_test, args: without_grpc, suite: 'unit')
endif

test(
  'client_resolve',
  executable(
    'test_client_resolve',
    'test_resolve.c',
    dependencies: dep_client_clock,
    link_args: '-Wl,--wrap=getaddrinfo',
  ),
  suite: 'unit',
  env: test_env,
  timeout: 60,
)

test(
  'client_stream_shards',
  executable(
    'test_client_stream_shards',
    'test_stream_shards.c',
    dependencies: [dep_client, dep_unit],
    link_args: [
      '-Wl,--wrap=lockstep_stream_open',
      '-Wl,--wrap=lockstep_stream_send',
      '-Wl,--wrap=lockstep_stream_close',
      '-Wl,--wrap=client_propose',
    ],
  ),
  suite: 'unit',
  env: test_env,
  timeout: 120,
)

test(
  'client_tail',
  executable('test_client_tail', 'test_tail.c', dependencies: [dep_client_clock, dep_storage, dep_entries, dep_unit]),
  suite: 'unit',
  env: test_env,
  timeout: 120,
)

# A sanitizer's runtime would have to be there in the user's program too.
if get_option('b_sanitize') == 'none'
  test(
    'client_installed',
    python3,
    args: [files('test_installed.py'), meson.project_build_root(), find_program('meson').full_path()],
    suite: ['unit'] + slow_suites,
    env: {'PYTHONDONTWRITEBYTECODE': '1'},
    timeout: 120,
  )
endif
