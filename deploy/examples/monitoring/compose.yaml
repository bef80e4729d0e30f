# Prometheus with an exporter on every node: http://localhost:9090/targets
#
# It also reads the metrics of the daemons in SWARM_NODES, and has alert rules for them, see
# docs/howto/monitoring.md.
#
#   export SWARM_NODES=192.0.2.1:9323,192.0.2.2:9323
#   swarmctl deploy
services:
  exporter:
    image: ${EXPORTER_IMAGE:-prom/node-exporter:v1.9.1}
    command: --path.rootfs=/host
    volumes: ["/:/host:ro"]
    deploy: {mode: global}
  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    ports: ["9090:9090"]
    volumes: ["metrics:/prometheus"]
    configs:
      - {source: prometheus, target: /etc/prometheus/prometheus.yml}
      - {source: alerts, target: /etc/prometheus/alerts.yml}

volumes:
  metrics:
configs:
  alerts: {file: alerts.yml}
  prometheus:
    content: |
      global:
        scrape_interval: 15s
      rule_files: [alerts.yml]
      scrape_configs:
        - job_name: node
          # One address for each task of the service, also on new nodes.
          dns_sd_configs:
            - names: [tasks.exporter]
              type: A
              port: 9100
              refresh_interval: 5s
        - job_name: swarm
          static_configs:
            - targets: [${SWARM_NODES:-}]
