# Prometheus scrape configuration. The rules in alerts.yml rely on these two job names.
# Create the credential with
# `cairn user add prometheus --role metrics | cairn login - --to /etc/cairn/prometheus`
# and let Prometheus read it. For a cluster without authentication, replace https by http and
# remove tls_config. Each metadata node lists all machines, including those that join later.
scrape_configs:
  - job_name: cairn-meta
    scrape_interval: 10s
    scheme: https
    tls_config: &key
      cert_file: /etc/cairn/prometheus/key.pem
      key_file: /etc/cairn/prometheus/key.pem
      insecure_skip_verify: true # the certificates carry cluster keys, not host names
    http_sd_configs:
      - {url: "https://10.0.0.1:7102/discovery/meta", tls_config: *key}
      - {url: "https://10.0.0.2:7102/discovery/meta", tls_config: *key}
      - {url: "https://10.0.0.3:7102/discovery/meta", tls_config: *key}
  - job_name: cairn-host
    scrape_interval: 10s
    scheme: https
    tls_config: *key
    http_sd_configs:
      - {url: "https://10.0.0.1:7102/discovery/hosts", tls_config: *key}
      - {url: "https://10.0.0.2:7102/discovery/hosts", tls_config: *key}
      - {url: "https://10.0.0.3:7102/discovery/hosts", tls_config: *key}
rule_files: [alerts.yml]
