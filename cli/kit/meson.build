# SPDX-License-Identifier: Apache-2.0
templates = '../../examples/templates'
service = '../../examples/service'
template_files = files(
  templates / 'managed.c',
  templates / 'managed.cpp',
  templates / 'managed.txt',
  templates / 'plain.c',
  templates / 'plain.cpp',
  templates / 'plain.txt',
  templates / 'plain-service.c',
  templates / 'plain-service.cpp',
  templates / 'plain-service.txt',
  templates / 'plain-service.proto',
  service / 'bank.c',
  service / 'bank.cpp',
  service / 'bank.txt',
  service / 'bank.proto',
  service / 'Makefile',
  templates / 'rust/Cargo.toml',
  templates / 'rust/Makefile',
  templates / 'rust/build.rs',
  templates / 'rust/service.proto',
  templates / 'rust/service.rs',
  templates / 'rust/service.txt',
)
channel_files = files(
  service / 'Channel.java',
  service / 'channel.go',
  service / 'channel.hpp',
  service / 'channel.js',
  service / 'channel.py',
)
kit_sources = [
  files(
    'build.c',
    'plugin_argument.c',
    'call_server.c',
    'check.c',
    'descriptor_filter.c',
    'expectations.c',
    'new.c',
    'run.c',
    'simulate.c',
    'test.c',
  ),
]

build_scripts = files('../../sdk/build.sh', '../../sdk/strip_libstdcxx.ld')
embed = find_program('embed.sh')
foreach name, embedded : {
  'templates': [template_files, extension_template_files],
  'channels': channel_files,
  'crate': crate_files,
  'package': extension_package_files,
  'build_files': [machine_headers, build_scripts, lib_machine, extension_build_files],
}
  kit_sources += custom_target(
    output: f'embedded_@name@.c',
    command: [embed, 'embedded_' + name, embedded],
    capture: true,
  )
endforeach
