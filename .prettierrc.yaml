# SPDX-License-Identifier: Apache-2.0
printWidth: 120
singleQuote: true
