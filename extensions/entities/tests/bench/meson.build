# SPDX-License-Identifier: Apache-2.0
meters = shared_module('meters', 'meters.c', name_prefix: '', dependencies: dep_machine, build_by_default: false)
