# SPDX-License-Identifier: Apache-2.0
# Prometheus beside `lockstep local`:  prometheus --config.file=prometheus.yml
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
- job_name: lockstep # one job for each cluster; alerts.yml expects names that begin with "lockstep"
  static_configs:
  - targets: ['127.0.0.1:7401', '127.0.0.1:7402', '127.0.0.1:7403'] # every node's client port, or its listen_monitor
  # For a client port with TLS: `lockstep cert client prometheus`, and prometheus = ["monitor"] under [access].
  # scheme: https
  # tls_config: {ca_file: tls/ca.pem, cert_file: tls/prometheus.pem, key_file: tls/prometheus.key}
# Each further shard is a further job. This is shard 2 of `lockstep local --shards 2`:
# - job_name: lockstep-shard2
#   static_configs:
#   - targets: ['127.0.0.1:7404', '127.0.0.1:7405', '127.0.0.1:7406']
