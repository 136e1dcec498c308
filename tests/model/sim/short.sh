#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# short.sh SEEDS SIMULATOR OPTIONS...: as many seeds as this kind of test run has time for; the same ones each time.
set -euo pipefail
seeds=$1
[ -z "${LOCKSTEP_SHORT:-}" ] || seeds=3
exec "${@:2}" --seeds "$seeds"
