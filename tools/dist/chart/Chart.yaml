apiVersion: v2
name: lockstep
description: A Raft-replicated state machine server
version: 0.8.0-dev
appVersion: 0.8.0-dev
kubeVersion: ">= 1.27.0-0"
