#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Does a job of the queue `payments`: lockstep work payments --exec ./pay.sh
set -eu

# This stands for the call of a payment service, with the job's id as idempotency key. See README.md.
mkdir -p ledger
ln -s "$(shuf -i 1-999999999 -n 1)" "ledger/$JOB_ID" 2>/dev/null || true
payment=$(readlink "ledger/$JOB_ID")

# A refund needs no answer.
if [ "$JOB_MESSAGE" = charge ]; then echo "charged payment=$payment"; fi
