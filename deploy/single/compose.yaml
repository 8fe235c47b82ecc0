# A single node with Prometheus. Set EXTERNAL_IP to the address that clients connect to:
#   EXTERNAL_IP=203.0.113.7 docker compose up -d

# By default, Docker keeps a container's log for ever.
x-logging: &logging
  driver: json-file
  options: { max-size: 50m, max-file: "5" }

services:
  wukongim:
    image: jindou
    build: { context: ../.., dockerfile: deploy/Dockerfile }
    restart: always
    logging: *logging
    # Docker's default seccomp profile blocks io_uring. Without this profile, the node falls back to epoll.
    security_opt: ["seccomp=../seccomp.json"]
    environment:
      WK_MODE: release
      WK_EXTERNAL_IP: ${EXTERNAL_IP:-127.0.0.1}
      WK_TRACE_PROMETHEUSAPIURL: http://prometheus:9090
      # For the client API, uncomment these and add "5002:5002" to the ports. In production, use https:// or a TLS proxy.
      # WK_CLIENTAPI_ADDR: http://0.0.0.0:5002
      # WK_CLIENTAPI_DEVICEFLAGS: "1"
    volumes: ["./wukongim_data:/root/wukongim", "./backups:/backup"]
    # The API (5001) is for backends. For one on another machine, set API_IP to a private address of this one.
    ports: ["${API_IP:-127.0.0.1}:5001:5001", "5100:5100", "5172:5172", "5200:5200", "5300:5300"]
    stop_grace_period: 15s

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
