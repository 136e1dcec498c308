# SPDX-License-Identifier: Apache-2.0
# There is one plugin per fault; each is built from fixture.c.
fixture_64_characters = 'a234567890123456789012345678901234567890123456789012345678901234'
fixtures = {
  'good': [],
  'newer_abi': ['-DFIXTURE_ABI=10200'],
  'no_symbol': ['-DFIXTURE_NO_SYMBOL'],
  'function': ['-DFIXTURE_FUNCTION'],
  'tiny': ['-DFIXTURE_TINY'],
  'too_small': ['-DFIXTURE_SIZE=16'],
  'beyond': ['-DFIXTURE_SIZE=4096'],
  'older': ['-DFIXTURE_SIZE=offsetof(struct lockstep_machine,query)'],
  'older_truncated': ['-DFIXTURE_SIZE=offsetof(struct lockstep_machine,query)+4'],
  'newer': ['-DFIXTURE_NEWER', '-DFIXTURE_SIZE=sizeof(struct newer_machine)'],
  'no_open': ['-DFIXTURE_OPEN=NULL'],
  'no_close': ['-DFIXTURE_CLOSE=NULL'],
  'no_apply': ['-DFIXTURE_APPLY=NULL'],
  'no_name': ['-DFIXTURE_NAME=NULL'],
  'bad_name': ['-DFIXTURE_NAME="Bank"'],
  'long_name': ['-DFIXTURE_NAME="' + fixture_64_characters + '"'],
  'no_version': ['-DFIXTURE_VERSION=""'],
  'bad_version': ['-DFIXTURE_VERSION="é"'],
  'no_begin': ['-DFIXTURE_HAS=HASH+WRITE+END+RESTORE'],
  'no_write': ['-DFIXTURE_HAS=HASH+RESTORE'],
  'no_end': ['-DFIXTURE_HAS=HASH+BEGIN+WRITE+RESTORE'],
  'no_restore': ['-DFIXTURE_HAS=HASH+WRITE'],
  'no_hash': ['-DFIXTURE_HAS=WRITE+RESTORE'],
  'unresolved': ['-DFIXTURE_UNRESOLVED'],
  'crashes': ['-DFIXTURE_CONSTRUCTOR=raise(SIGKILL)'], # leaves neither a core file nor a sanitizer's report
  'exits': ['-DFIXTURE_CONSTRUCTOR=_exit(0)'],
  'foreign': [],
  'managed_no_apply': ['-DFIXTURE_MANAGED=.query=fixture_apply'],
  'old_runtime': ['-DFIXTURE_ABI=200', '-DFIXTURE_MANAGED=.apply=fixture_apply'],
  'managed_bad_name': ['-DFIXTURE_NAME="Bank"', '-DFIXTURE_MANAGED=.apply=fixture_apply'],
}
fixture_modules = []
foreach name, arguments : fixtures
  fixture_modules += shared_module(
    'fixture_' + name,
    'fixture.c',
    name_prefix: '',
    dependencies: dep_machine,
    gnu_symbol_visibility: 'hidden',
    c_args: arguments,
    link_args: name == 'foreign' ? ['-Wl,--no-as-needed,-lm,-lprotobuf-c,-lresolv'] : [],
    override_options: ['b_lundef=false', 'b_sanitize=none'],
  )
endforeach
