# SPDX-License-Identifier: Apache-2.0
# The files that an installation has besides the binaries and the SDK. The Debian packages and the archive are made from
# `meson install`, so every kind of installation has the same files.
install_data(
  'Containerfile',
  'chart/alerts.yml',
  'grafana.json',
  'lockstep.toml',
  'offsite.sh',
  'prometheus.yml',
  install_dir: shared_directory,
)
install_subdir('chart', install_dir: shared_directory)
install_data('debian/lockstep.sysusers', rename: 'lockstep.conf', install_dir: 'lib/sysusers.d')

# The units are written for the prefix /usr.
foreach unit : [
  'lockstep@.service',
  'lockstep.lockstep-backup.service',
  'lockstep.lockstep-offsite.service',
  'lockstep.lockstep-offsite.timer',
]
  configure_file(
    input: 'debian' / unit,
    output: unit.replace('lockstep.', ''),
    command: [
      'sed',
      '--expression=s|/usr/bin/lockstep|' + get_option('prefix') / get_option('bindir') / 'lockstep|',
      '--expression=s|/usr/share/|' + get_option('prefix') / get_option('datadir') + '/|',
      '@INPUT@',
    ],
    capture: true,
    install_dir: 'lib/systemd/system',
  )
endforeach

foreach name : ['lockstepConfig.cmake', 'lockstepConfigVersion.cmake']
  configure_file(
    input: 'cmake' / name,
    output: name,
    configuration: {'VERSION': meson.project_version().split('-')[0]},
    format: 'cmake@',
    install_dir: get_option('libdir') / 'cmake/lockstep',
    install_tag: 'devel',
  )
endforeach

meson.add_install_script(python, files('guides.py'), get_option('datadir') / 'doc/lockstep', install_tag: 'doc')
