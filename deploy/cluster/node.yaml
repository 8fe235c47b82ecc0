# One cluster node on its own machine. Requires the jindou image (deploy/README.md) and ../seccomp.json.
# Set the node ID and the addresses below, and open port 11110 between the nodes.
# Start the nodes in any order: docker compose -f node.yaml up -d

# By default, Docker keeps a container's log for ever.
x-logging: &logging
  driver: json-file
  options: { max-size: 50m, max-file: "5" }

services:
  wukongim:
    image: jindou
    restart: always
    logging: *logging
    security_opt: ["seccomp=../seccomp.json"]
    stop_grace_period: 15s
    environment:
      WK_MODE: release
      WK_CLUSTER_NODEID: 1                               # 1 to 1023, unique in the cluster
      WK_INTRANET_TCPADDR: 10.206.0.10:5100              # this node
      WK_CLUSTER_APIURL: http://10.206.0.10:5001         # this node
      WK_CLUSTER_SERVERADDR: 10.206.0.10:11110           # this node
      WK_EXTERNAL_WSADDR: ws://203.0.113.7:15200         # the load balancer's public address
      WK_EXTERNAL_TCPADDR: 203.0.113.7:15100
      WK_TRACE_PROMETHEUSAPIURL: http://10.206.0.2:9090  # Prometheus's private address
      WK_CLUSTER_INITNODES: 1@10.206.0.10 2@10.206.0.12 3@10.206.0.5
      # For the client API, uncomment these and add 10.206.0.10:5002:5002 to the ports.
      # WK_CLIENTAPI_ADDR: http://0.0.0.0:5002
      # WK_CLIENTAPI_DEVICEFLAGS: "1"
    volumes: ["./wukongim_data:/root/wukongim", "./backups:/backup"]
    # Only the load balancer and the other nodes connect, so every port is published on this node's private address.
    ports:
      - 10.206.0.10:5001:5001
      - 10.206.0.10:5100:5100
      - 10.206.0.10:5172:5172
      - 10.206.0.10:5200:5200
      - 10.206.0.10:5300:5300
      - 10.206.0.10:11110:11110
