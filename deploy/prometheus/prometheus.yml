global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # One job per cluster, with a name that contains "fencepost".
  - job_name: fencepost
    scheme: https
    tls_config:
      ca_file: /etc/fencepost/tls/ca.crt
    static_configs:
      - targets: ["10.0.0.1:7201", "10.0.0.2:7201", "10.0.0.3:7201"]
