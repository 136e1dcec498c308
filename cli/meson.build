# SPDX-License-Identifier: Apache-2.0
embedded_build_files = custom_target(input: machine_headers + sandbox_files, output: 'embedded_build_files.c',
  command: [find_program('embed.sh'), 'embedded_build_files', '@INPUT@'], capture: true)
subdir('kit')

# All but main.c is a library, so that the tests can link it.
lib_cli = static_library('cli',
  'cert.c', 'follow.c', 'explain.c', 'watch.c',
  'ask.c', 'entity_client.c', 'entity_text.c', 'jobs.c', 'dead_letters.c', 'list.c', 'state.c', 'work.c', 'work_program.c',
  'admin.c', 'arguments.c', 'backup.c', 'backup_client.c', 'backup_continuous.c', 'backup_replay.c', 'bench.c', 'bench_load.c', 'local_cluster.c', 'demo.c', 'demo_load.c', 'help.c', 'local.c',
  'log.c', 'machine.c', 'machine_show.c', 'member.c', 'offline.c', 'output.c', 'propose.c', 'query.c', 'recover.c', 'recover_online.c', 'serve.c', 'snapshot.c', 'status.c', 'status_application.c', 'tail.c', 'top.c', 'screen.c',
  'machine_build.c', embedded_build_files,
  'complete.c', 'config.c', 'manual.c', 'prose.c', 'support.c',
  kit_sources,
  c_args: '-DLOCKSTEP_VERSION="' + meson.project_version() + '"',
  dependencies: [dep_server, dep_client], include_directories: inc)
cli_sources = files('main.c')
dep_cli = declare_dependency(include_directories: inc, link_with: lib_cli, dependencies: [dep_server, dep_client])

install_data('completion/lockstep.bash', rename: 'lockstep', install_dir: get_option('datadir') / 'bash-completion/completions')
install_data('completion/lockstep.zsh', rename: '_lockstep', install_dir: get_option('datadir') / 'zsh/vendor-completions')
install_data('completion/lockstep.fish', install_dir: get_option('datadir') / 'fish/vendor_completions.d')
