global:
  scrape_interval: 5s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: mortise
    static_configs:
      - targets: ["n1:7424", "n2:7424", "n3:7424"]
