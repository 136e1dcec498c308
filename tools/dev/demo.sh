# SPDX-License-Identifier: Apache-2.0
# ./dev demo: the failover demo, and the examples that have a web page.

# The shop runs from a copy, so that npm writes nothing into the sources.
demo_tickets() {
    build
    ensure node
    mkdir -p build/tickets
    cp -r --parents extensions/entities/examples/tickets build/tickets
    demo_copy_client build/tickets
    mkdir -p build/tickets/node_modules
    ln -sfn ../clients/node build/tickets/node_modules/lockstep-client
    PATH=$PWD/build:$PATH exec node build/tickets/extensions/entities/examples/tickets/demo.js "$@"
}

# demo_copy_client DIRECTORY: copy the Node.js client, generate its messages, and install its dependency.
demo_copy_client() {
    cp -r --parents clients/node/{lib,generate.js,package.json,package-lock.json} proto/lockstep "$1"
    node "$1/clients/node/generate.js"
    (cd "$1/clients/node" && npm ci --omit=dev --prefer-offline --no-audit --no-fund --ignore-scripts --loglevel=error)
}

demo_rooms() {
    ensure build typescript node
    build lockstep
    mkdir -p build/rooms
    cp -r --parents extensions/typescript/examples/rooms extensions/typescript/lockstep-machine build/rooms
    demo_copy_client build/rooms
    PATH=$PWD/build:$PATH
    cd build/rooms/extensions/typescript/examples/rooms
    npm install --install-links=false --no-audit --no-fund --ignore-scripts --loglevel=error
    exec node --import tsx demo.ts "$@"
}

demo() {
    case ${1:-} in
    tickets | rooms) "demo_$1" "${@:2}" ;;
    *)
        build lockstep kv.so lockstep-demo
        exec build/lockstep-demo "$@"
        ;;
    esac
}
