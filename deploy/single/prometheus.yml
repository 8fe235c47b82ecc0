global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: ["rules/*.yml"]

scrape_configs:
  - job_name: wukongim
    static_configs:
      - targets: ["wukongim:5300"]
        # The manager's charts require the id label to match cluster.nodeId.
        labels: { id: "1001" }
