global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: ["rules/*.yml"]

# One job per node. The manager's charts require the id label to match cluster.nodeId.
scrape_configs:
  - job_name: wukongim1
    static_configs: [{ targets: ["node1:5300"], labels: { id: "1" } }]
  - job_name: wukongim2
    static_configs: [{ targets: ["node2:5300"], labels: { id: "2" } }]
  - job_name: wukongim3
    static_configs: [{ targets: ["node3:5300"], labels: { id: "3" } }]
