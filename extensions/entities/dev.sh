# SPDX-License-Identifier: Apache-2.0
# dev.sh - `./dev demo tickets` and `./dev shards`.
# ./dev reads this file after those of tools/dev.
# shellcheck shell=bash

extension_help+='
  demo tickets [ARGS]      run the ticket shop, an example of entities, until Ctrl-C; ARGS go to "lockstep local"
  shards [ARGS]            model-check two buckets that move between shards and exchange messages'

simulated_upgrades+=("entities=extensions/entities/tests/model/sim/accounts")
short_system_test+=([entities]=system_entities_commands)

# The shop runs from a copy, so that npm writes nothing into the sources.
demo_tickets() {
    build
    ensure node
    mkdir -p build/tickets
    cp -r --parents extensions/entities/examples/tickets build/tickets
    copy_node_client build/tickets
    mkdir -p build/tickets/node_modules
    ln -sfn ../clients/node build/tickets/node_modules/lockstep-client
    PATH=$PWD/build:$PATH exec node build/tickets/extensions/entities/examples/tickets/demo.js "$@"
}

command_shards() {
    build_optimised extensions/entities/tests/model/explore/shards
    exec build/O2/extensions/entities/tests/model/explore/shards "$@"
}
