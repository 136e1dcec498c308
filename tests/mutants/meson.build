# SPDX-License-Identifier: Apache-2.0
test('mutants_apply', python3, args: [files('run.py'), '--check'], suite: 'mutants', timeout: 60)
