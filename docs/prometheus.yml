# A Prometheus configuration for three brokers that require TLS and logins.
global: { scrape_interval: 15s }
rule_files: [alerts.yml]
scrape_configs:
  - job_name: tidelog
    scheme: https
    tls_config: { ca_file: ca.pem }
    authorization: { credentials_file: prometheus.token }
    static_configs: [{ targets: ["10.0.0.1:7421", "10.0.0.2:7421", "10.0.0.3:7421"] }]
