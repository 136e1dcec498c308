# SPDX-License-Identifier: Apache-2.0
lib_pacer = static_library('pacer', 'pacer.c', dependencies: dep_base, include_directories: inc)
dep_pacer = declare_dependency(link_with: lib_pacer, dependencies: dep_base)
