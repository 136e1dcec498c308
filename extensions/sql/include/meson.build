# SPDX-License-Identifier: Apache-2.0
# Because this file exists, meson creates include/ in the build directory. The uninstalled .pc file names it.
sql_include = include_directories('.')
sql_header = files('lockstep/sql.h')
install_headers(sql_header, subdir: 'lockstep')
