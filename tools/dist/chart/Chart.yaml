apiVersion: v2
name: lockstep
description: A Raft-replicated state machine server
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">= 1.27.0-0"
