# SPDX-License-Identifier: Apache-2.0
# ./dev demo: the failover demo, or the function demo_NAME of an extension.

# copy_node_client DIRECTORY: copy the Node.js client, generate its messages, and install its dependency.
copy_node_client() {
    cp -r --parents clients/node/{lib,generate.js,package.json,package-lock.json} proto/lockstep "$1"
    node "$1/clients/node/generate.js"
    (cd "$1/clients/node" && npm ci --omit=dev --prefer-offline --no-audit --no-fund --ignore-scripts --loglevel=error)
}

demo() {
    if declare -F "demo_${1:-}" >/dev/null; then
        "demo_$1" "${@:2}"
    else
        build lockstep kv.so lockstep-demo
        exec build/lockstep-demo "$@"
    fi
}
