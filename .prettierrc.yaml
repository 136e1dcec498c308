# SPDX-License-Identifier: Apache-2.0
printWidth: 120
singleQuote: true
overrides:
  - files: '*.md'
    options:
      proseWrap: always
      embeddedLanguageFormatting: 'off' # tests compare code blocks with the examples and with real output
