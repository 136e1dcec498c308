# SPDX-License-Identifier: Apache-2.0
# Each interface has one suite, which runs against the real and the simulated implementation.
foreach door : ['disk', 'kv']
  suite = static_library(
    'conformance_' + door,
    door + '.c',
    dependencies: [dep_storage, dep_unit_threads],
    include_directories: inc,
  )
  foreach part : door == 'disk' ? ['posix', 'sim'] : ['lmdb', 'sim']
    name = door + '_' + part
    test(
      'conformance_' + name,
      executable(
        'test_conformance_' + name,
        name + '.c',
        link_whole: suite,
        dependencies: [dep_storage, dep_sim, dep_unit],
      ),
      suite: 'conformance',
      env: test_env,
      timeout: 120,
    )
  endforeach
endforeach
suite_link = static_library(
  'conformance_link',
  'link.c',
  dependencies: [dep_transport, dep_unit_threads],
  include_directories: inc,
)
foreach part : ['unix', 'sim']
  test(
    'conformance_link_' + part,
    executable(
      'test_conformance_link_' + part,
      'link_' + part + '.c',
      link_whole: suite_link,
      dependencies: [dep_transport, dep_sim, dep_clock, dep_unit],
    ),
    suite: 'conformance',
    env: test_env,
    timeout: 120,
  )
endforeach
