# SPDX-License-Identifier: Apache-2.0
# dev.sh - `./dev demo rooms`, and the npm packages for the system tests.
# ./dev reads this file after those of tools/dev.
# shellcheck shell=bash

extension_help+='
  demo rooms [ARGS]        run a booking service in TypeScript until Ctrl-C; ARGS go to "lockstep local"'

system_test_preparations+=(install_typescript_packages)

install_typescript_packages() { check "npm packages of the tests in TypeScript" system_python -m harness.typescript; }

short_system_test+=([typescript]=system_typescript_cluster)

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
