#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Processes one job from the queue `payments`: lockstep work payments --exec ./pay.sh
set -eu

# The ledger simulates a payment service, with the job's id as the idempotency key: if a job runs twice, the link
# already exists, and the first payment number is reused.
mkdir -p ledger
ln -s "$(shuf -i 1-999999999 -n 1)" "ledger/$JOB_ID" 2>/dev/null || true
payment=$(readlink "ledger/$JOB_ID")

# A refund needs no answer.
if [ "$JOB_MESSAGE" = charge ]; then echo "charged payment=$payment"; fi
