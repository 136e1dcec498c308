# SPDX-License-Identifier: Apache-2.0
dep_zoo = declare_dependency(
  dependencies: [dep_entities, dep_direct],
  link_with: static_library(
    'zoo',
    'zoo.c',
    'play.c',
    'transcript.c',
    dependencies: [dep_entities, dep_direct, dep_check.partial_dependency(compile_args: true)],
    override_options: separate_objects, # the fuzz targets do not link check, which transcript.c needs
  ),
)
foreach name : ['rows', 'indexes', 'migrations', 'report', 'requests', 'schema', 'transcripts', 'types']
  test(
    'entities_' + name,
    executable(
      'test_entities_' + name,
      'test_' + name + '.c',
      c_args: '-DTRANSCRIPTS="' + meson.current_source_dir() + '"',
      dependencies: [dep_zoo, dep_unit],
    ),
    suite: 'unit',
    env: test_env + cpu_limit['120s'],
    timeout: blocked_timeout,
  )
endforeach
