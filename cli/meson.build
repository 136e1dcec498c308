# SPDX-License-Identifier: Apache-2.0
subdir('kit')

output_pb = custom_target(
  input: 'output.proto',
  output: ['output.pb-c.h', 'output.pb-c.c', 'output.pb'],
  command: [
    protoc,
    '--plugin=' + protoc_gen_c.full_path(),
    '--proto_path=@CURRENT_SOURCE_DIR@',
    '--proto_path=' + dep_protobuf_c.get_variable('includedir'),
    '--descriptor_set_out=@OUTPUT2@',
    '--c_out=@OUTDIR@', '@INPUT@',
  ],
)
output_headers = [
  output_pb[0],
  custom_target(
    input: ['output_types.py', output_pb[2]],
    output: 'output_types.h',
    command: [python, '@INPUT@'],
    capture: true,
  ),
]
lib_output_pb = static_library(
  'output_pb',
  output_pb[0],
  output_pb[1],
  dependencies: dep_protobuf_c,
  c_args: '-w',
  override_options: tool_code,
)

# All but main.c is a library, so that the tests can link it.
lib_cli = static_library(
  'cli',
  'common/admin.c',
  'common/arguments.c',
  'common/entity_text.c',
  'common/explain.c',
  'shards/group_client.c',
  'common/output.c',
  'common/prose.c',
  'local/bench.c',
  'local/generator.c',
  'local/inputs.c',
  'local/local.c',
  'local/local_cluster.c',
  'local/machine_output.c',
  'local/reload.c',
  kit_sources,
  output_headers,
  'client/call_json.c',
  'client/follow.c',
  'client/propose.c',
  'client/query.c',
  'client/tail.c',
  'client/watch.c',
  'entities/ask.c',
  'entities/dead_letters.c',
  'entities/entity_client.c',
  'entities/jobs.c',
  'entities/list.c',
  'entities/schema.c',
  'entities/state.c',
  'entities/tables.c',
  'entities/work.c',
  'entities/work_program.c',
  'cluster/backfills.c',
  'cluster/init.c',
  'cluster/machine.c',
  'cluster/machine_calls.c',
  'cluster/member.c',
  'cluster/status.c',
  'cluster/status_application.c',
  'cluster/support.c',
  'shards/shard.c',
  'shards/shard_list.c',
  'shards/shard_relay.c',
  'node/cert.c',
  'node/config.c',
  'node/serve.c',
  'data/backup.c',
  'data/backup_client.c',
  'data/backup_continuous.c',
  'data/backup_points.c',
  'etcd/bolt.c',
  'etcd/etcd_client.c',
  'etcd/export_etcd.c',
  'etcd/import_etcd.c',
  'data/import_sql.c',
  'data/inspect.c',
  'data/offline.c',
  'data/recover.c',
  'data/sql_source.c',
  'replay/export_sql.c',
  'replay/past.c',
  'replay/replay.c',
  'replay/search.c',
  'replay/steps.c',
  'help/complete.c',
  'help/help.c',
  'help/manual.c',
  c_args: '-DLOCKSTEP_VERSION="' + meson.project_version() + '"',
  dependencies: [dep_server, dep_client, dep_shards, dep_kit, dep_plain_sqlite],
  include_directories: inc,
  c_pch: get_option('unity') == 'on' ? 'pch/commands.h' : [],
  override_options: tool_code + separate_objects, # each command's file has its own `flags` and enumerators
)
cli_sources = files('main.c')
dep_cli = declare_dependency(
  include_directories: inc,
  link_with: [lib_cli, lib_output_pb],
  sources: output_headers,
  dependencies: [dep_server, dep_client, dep_shards, dep_kit],
)

install_data(
  'completion/lockstep.bash',
  rename: 'lockstep',
  install_dir: get_option('datadir') / 'bash-completion/completions',
)
install_data(
  'completion/lockstep.zsh',
  rename: '_lockstep',
  install_dir: get_option('datadir') / 'zsh/vendor-completions',
)
install_data('completion/lockstep.fish', install_dir: get_option('datadir') / 'fish/vendor_completions.d')
