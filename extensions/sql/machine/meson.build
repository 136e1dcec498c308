# SPDX-License-Identifier: Apache-2.0
sql_descriptor_set = custom_target(
  input: 'sql.proto',
  output: 'sql.pb',
  command: [protoc, '--proto_path=@CURRENT_SOURCE_DIR@', '--descriptor_set_out=@OUTPUT@', '@INPUT@'],
)
sql_descriptors = custom_target(
  input: [meson.project_source_root() / 'proto/embed.py', sql_descriptor_set],
  output: 'sql_descriptors.h',
  capture: true,
  command: [python, '@INPUT0@', '@INPUT1@', 'sql_descriptors'],
)
machines += {'sql': {'sources': [sql_descriptors, files('batch.c', 'machine.c', 'text.c')], 'dependencies': dep_sql}}
install_data('sql.proto', install_dir: shared_directory / 'sql')
