# Three nodes on one machine. See docs/guides/containers.md.
name: warren

x-node: &node
  image: ${WARREN_IMAGE:-warren:latest}
  restart: unless-stopped
  # Longer than a node's own shutdown.timeout.
  stop_grace_period: 70s
  environment:
    RABBITMQ_ERLANG_COOKIE: ${WARREN_ERLANG_COOKIE:?set it to a long random secret}
    # The password of the user guest. The ports below are open to this machine only.
    RABBITMQ_DEFAULT_PASS: guest

# A node is named after its host, and finds its data under that name, so each has a fixed one.
services:
  warren1:
    <<: *node
    # Only this service gets the image: three builds at once would race for its name.
    build:
      context: ../../..
      dockerfile: node/packaging/Containerfile
      # Older versions of Podman need this default spelt out.
      args: { ORIGIN: compiled }
    hostname: warren1
    ports: ["127.0.0.1:5672:5672", "127.0.0.1:15672:15672"]
    volumes: ["warren1:/var/lib/rabbitmq", "./cluster.conf:/etc/rabbitmq/conf.d/20-cluster.conf:ro"]
  warren2:
    <<: *node
    pull_policy: never
    hostname: warren2
    ports: ["127.0.0.1:5673:5672", "127.0.0.1:15673:15672"]
    volumes: ["warren2:/var/lib/rabbitmq", "./cluster.conf:/etc/rabbitmq/conf.d/20-cluster.conf:ro"]
  warren3:
    <<: *node
    pull_policy: never
    hostname: warren3
    ports: ["127.0.0.1:5674:5672", "127.0.0.1:15674:15672"]
    volumes: ["warren3:/var/lib/rabbitmq", "./cluster.conf:/etc/rabbitmq/conf.d/20-cluster.conf:ro"]

  prometheus:
    profiles: [monitoring]
    image: docker.io/prom/prometheus:v3.5.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["prometheus:/prometheus", "./prometheus.yaml:/etc/prometheus/prometheus.yml:ro"]
  grafana:
    profiles: [monitoring]
    image: docker.io/grafana/grafana:12.1.0
    restart: unless-stopped
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/provisioning/dashboards/warren.json
    volumes:
      - ./grafana/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ./grafana/datasources:/etc/grafana/provisioning/datasources:ro

volumes:
  prometheus:
  warren1:
  warren2:
  warren3:
