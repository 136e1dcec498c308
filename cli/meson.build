# SPDX-License-Identifier: Apache-2.0
subdir('kit')

command_rows = []
extension_command_sources = []
extension_command_dependencies = []
foreach commands : extension_commands
  foreach name : commands['names']
    command_rows += f'X(command_@name@)'
  endforeach
  extension_command_sources += commands['sources']
  extension_command_dependencies += commands.get('dependencies', [])
endforeach

# common/cli.h describes these macros.
extension_macros = {'EXTENSION_COMMANDS(X)': ' '.join(command_rows)}
foreach name : known_extensions
  extension_macros += {'WITH_' + name.to_upper() + '(present, absent)': name in extensions ? 'present' : 'absent'}
endforeach
configure_file(output: 'extensions.h', configuration: extension_macros)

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

# The tests make their certificates with this library.
dep_authority = declare_dependency(
  dependencies: dep_proto,
  link_with: static_library(
    'authority',
    'authority/certificate_make.c',
    dependencies: dep_proto,
    override_options: tool_code,
  ),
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
  'common/temporary.c',
  'local/bench.c',
  'local/generator.c',
  'local/inputs.c',
  'local/local.c',
  'local/local_cluster.c',
  'local/machine_output.c',
  'local/reload.c',
  kit_sources,
  output_headers,
  'client/call.c',
  'client/call_json.c',
  'client/catch_up.c',
  'client/follow.c',
  'client/input.c',
  'client/methods.c',
  'client/propose.c',
  'client/query.c',
  'client/sql_script.c',
  'client/sql_traits.c',
  'client/tail.c',
  'client/watch.c',
  'state/ask.c',
  'state/dead_letters.c',
  'state/entity_client.c',
  'state/export_directory.c',
  'state/export_line.c',
  'state/jobs.c',
  'state/list.c',
  'state/state.c',
  'state/output_queue.c',
  'state/tables.c',
  'state/work.c',
  'state/work_program.c',
  'cluster/backfills.c',
  'cluster/init.c',
  'cluster/key_retention.c',
  'cluster/machine.c',
  'cluster/machine_calls.c',
  'cluster/member.c',
  'cluster/status.c',
  'cluster/status_application.c',
  'cluster/support.c',
  'cluster/upgrade_check.c',
  'node/cert.c',
  'node/config.c',
  'node/config_data.c',
  'node/serve.c',
  'data/backup.c',
  'data/backup_client.c',
  'data/backup_continuous.c',
  'data/backup_points.c',
  'data/inspect.c',
  'data/offline.c',
  'data/recover.c',
  'replay/past.c',
  'replay/replay.c',
  'replay/search.c',
  'replay/steps.c',
  'help/complete.c',
  'help/help.c',
  'help/manual.c',
  extension_command_sources,
  c_args: '-DLOCKSTEP_VERSION="' + meson.project_version() + '"',
  dependencies: [dep_authority, dep_server, dep_client, dep_shards, dep_kit, extension_command_dependencies],
  include_directories: inc,
  c_pch: get_option('unity') == 'on' ? 'pch/commands.h' : [],
  override_options: tool_code + separate_objects, # each command's file has its own `flags` and enumerators
)
cli_sources = files('main.c')
dep_cli = declare_dependency(
  include_directories: inc,
  link_with: [lib_cli, lib_output_pb],
  sources: output_headers,
  dependencies: [dep_authority, dep_server, dep_client, dep_shards, dep_kit],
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
