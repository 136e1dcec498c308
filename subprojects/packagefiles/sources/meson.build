# SPDX-License-Identifier: Apache-2.0
# A subproject only provides its unchanged sources. extensions/typescript/runtime/quickjs patches and compiles them.
project('sources')

directory = meson.current_source_dir()
