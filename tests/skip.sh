#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# skip.sh REASON: stands in for a test whose tools this host lacks. meson reports exit status 77 as a skip.
echo "skipped: $1"
exit 77
