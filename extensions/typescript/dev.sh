# SPDX-License-Identifier: Apache-2.0
# dev.sh - `./dev demo rooms`.
# ./dev reads this file after those of tools/dev.
# shellcheck shell=bash

extension_help+='
  demo rooms [ARGS]        run a booking service in TypeScript until Ctrl-C; ARGS go to "lockstep local"'

demo_rooms() {
    ensure build typescript node
    build lockstep
    mkdir -p build/rooms
    cp -r --parents extensions/typescript/examples/rooms extensions/typescript/lockstep-machine build/rooms
    copy_node_client build/rooms
    PATH=$PWD/build:$PATH
    cd build/rooms/extensions/typescript/examples/rooms || exit
    npm install --install-links=false --no-audit --no-fund --ignore-scripts --loglevel=error
    exec node --import tsx demo.ts "$@"
}
