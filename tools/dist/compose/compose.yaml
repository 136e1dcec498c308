# SPDX-License-Identifier: Apache-2.0
# A three-node cluster for development. docs/install.md has the commands.
name: lockstep

x-node: &node
  build:
    context: ../../../build/package # written by `./dev package debs`
    dockerfile: ../../tools/dist/Containerfile
    args:
      BASE: docker.io/library/debian:${DEBIAN_RELEASE:-12}-slim # the release that built the package
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]

# The nodes have no TLS, so their ports are published only on the loopback interface.
services:
  n1:
    <<: *node
    environment: {LOCKSTEP_NODE: n1}
    ports: ["127.0.0.1:7401:7401"]
    volumes: [".:/etc/lockstep:ro,z", "n1:/var/lib/lockstep"]
  n2:
    <<: *node
    environment: {LOCKSTEP_NODE: n2}
    ports: ["127.0.0.1:7402:7401"]
    volumes: [".:/etc/lockstep:ro,z", "n2:/var/lib/lockstep"]
  n3:
    <<: *node
    environment: {LOCKSTEP_NODE: n3}
    ports: ["127.0.0.1:7403:7401"]
    volumes: [".:/etc/lockstep:ro,z", "n3:/var/lib/lockstep"]

volumes:
  n1:
  n2:
  n3:
