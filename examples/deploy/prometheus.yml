global: { scrape_interval: 15s, evaluation_interval: 15s }
rule_files: [rules.yml]
scrape_configs:
  - job_name: application
    static_configs:
      - targets: ["host.docker.internal:19001", "host.docker.internal:19002"]
