# Three nodes behind an nginx load balancer, on one machine. Set GATEWAY to the address that clients connect to:
#   GATEWAY=203.0.113.7 docker compose up -d
# For separate machines, run node.yaml on each node, and the gateway and prometheus services on the load balancer.

# By default, Docker keeps a container's log for ever.
x-logging: &logging
  driver: json-file
  options: { max-size: 50m, max-file: "5" }

x-node: &node
  image: jindou
  build: { context: ../.., dockerfile: deploy/Dockerfile }
  restart: always
  logging: *logging
  security_opt: ["seccomp=../seccomp.json"]
  stop_grace_period: 15s

x-environment: &environment
  WK_MODE: release
  WK_EXTERNAL_WSADDR: ws://${GATEWAY:-127.0.0.1}:15200
  WK_EXTERNAL_TCPADDR: ${GATEWAY:-127.0.0.1}:15100
  WK_TRACE_PROMETHEUSAPIURL: http://prometheus:9090
  WK_CLUSTER_INITNODES: 1@node1 2@node2 3@node3
  # For the client API, uncomment these and add "15002:15002" to the gateway's ports. See nginx.conf for TLS.
  # WK_CLIENTAPI_ADDR: http://0.0.0.0:5002
  # WK_CLIENTAPI_DEVICEFLAGS: "1"

services:
  node1:
    <<: *node
    environment: { <<: *environment, WK_CLUSTER_NODEID: 1, WK_INTRANET_TCPADDR: "node1:5100", WK_CLUSTER_APIURL: "http://node1:5001", WK_CLUSTER_SERVERADDR: "node1:11110" }
    volumes: ["./data/node1:/root/wukongim", "./backups:/backup"]
  node2:
    <<: *node
    environment: { <<: *environment, WK_CLUSTER_NODEID: 2, WK_INTRANET_TCPADDR: "node2:5100", WK_CLUSTER_APIURL: "http://node2:5001", WK_CLUSTER_SERVERADDR: "node2:11110" }
    volumes: ["./data/node2:/root/wukongim", "./backups:/backup"]
  node3:
    <<: *node
    environment: { <<: *environment, WK_CLUSTER_NODEID: 3, WK_INTRANET_TCPADDR: "node3:5100", WK_CLUSTER_APIURL: "http://node3:5001", WK_CLUSTER_SERVERADDR: "node3:11110" }
    volumes: ["./data/node3:/root/wukongim", "./backups:/backup"]

  gateway:
    image: nginx:1.30.0
    restart: always
    logging: *logging
    depends_on: [node1, node2, node3]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    # The API (15001) is for backends. For one on another machine, set API_IP to a private address of this one.
    ports: ["${API_IP:-127.0.0.1}:15001:15001", "15100:15100", "15172:15172", "15200:15200", "15300:15300"]

  prometheus:
    image: prom/prometheus:v2.53.1
    restart: always
    logging: *logging
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../monitoring/alerts.yml:/etc/prometheus/rules/jindou.yml:ro
      - prometheus:/prometheus

volumes:
  prometheus:
