#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# screenshot.sh [SECONDS [BENCH_FLAG...]] - loads three local nodes, and writes their dashboard to docs/page.png.
set -eu
cd "$(dirname "$0")/../.."
seconds=${1:-60}
lockstep=${LOCKSTEP:-build/lockstep}
work=$(mktemp -d -p /var/tmp)

stop() {
    jobs -p | xargs -r kill
    wait
    rm -rf "$work"
}
trap stop EXIT

"$lockstep" local --dir "$work/data" >/dev/null &
curl -fs --noproxy "*" --retry 30 --retry-delay 1 --retry-all-errors -o /dev/null http://127.0.0.1:7401/readyz
"$lockstep" backup create --to "$work/backup" >/dev/null

# The load must outlast the start of the browser.
"$lockstep" bench --to 127.0.0.1:7401 --duration 1h "${@:2}" >/dev/null &
sleep "$seconds"

chromium --headless --no-sandbox --no-proxy-server --disable-background-networking --hide-scrollbars \
    --disable-gpu --user-data-dir="$work/browser" --window-size=1120,512 --virtual-time-budget=500 \
    --screenshot=docs/page.png http://127.0.0.1:7401/
