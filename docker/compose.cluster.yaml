# Three nodes on one Docker engine. This is for trying things out: it survives the loss of a process, but not
# of the machine. In production, give every node its own machine. Run in the directory of this file:
#     echo "FASTPACA_CLUSTER_SECRET=$(openssl rand -hex 32)" >> .env
#     docker compose -f compose.cluster.yaml up -d --build
# The nodes listen on ports 4001, 4002 and 4003 of localhost, or of PUBLISH_ADDRESS. Profiles add more:
#     --profile monitoring    Prometheus on 9090, Grafana with the dashboard on 3000 (first login admin/admin)
#     --profile backups       continuous backups; needs BACKUP_DESTINATION and the bucket's credentials in .env
#     --profile postgres      a database for the archive; needs in .env:
#         POSTGRES_PASSWORD=...
#         FASTPACA_POSTGRES_URL=postgres://fastpaca:...@postgres/fastpaca
x-node: &node
  image: ${FASTPACA_IMAGE:-fastpaca}
  user: "10001:10001"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  # Longer than FASTPACA_SHUTDOWN_TIMEOUT_MS (25 s).
  stop_grace_period: 30s
  # This name resolves to all nodes, and is their seed.
  networks:
    default:
      aliases: [fastpaca.internal]

x-settings: &settings
  FASTPACA_CLUSTER_SEED: fastpaca.internal:4000
  FASTPACA_CLUSTER_SECRET: ${FASTPACA_CLUSTER_SECRET:?put a long random text into .env}
  # Taken from the environment of docker compose, if they are set there.
  FASTPACA_API_KEY:
  FASTPACA_POSTGRES_URL:
  # For an empty node that replaces a lost one. Set it only for that start.
  FASTPACA_REPLACE:

services:
  fastpaca-1:
    <<: *node
    # This builds the image of all nodes. Docker can reject several concurrent builds of one tag.
    build:
      context: ..
      dockerfile: docker/Dockerfile
    environment:
      <<: *settings
      FASTPACA_NODE_NAME: fastpaca-1
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:${FASTPACA_PORT_1:-4001}:4000"]
    volumes: ["data-1:/data"]

  fastpaca-2:
    <<: *node
    environment:
      <<: *settings
      FASTPACA_NODE_NAME: fastpaca-2
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:${FASTPACA_PORT_2:-4002}:4000"]
    volumes: ["data-2:/data"]

  fastpaca-3:
    <<: *node
    environment:
      <<: *settings
      FASTPACA_NODE_NAME: fastpaca-3
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:${FASTPACA_PORT_3:-4003}:4000"]
    volumes: ["data-3:/data"]

  backups:
    profiles: [backups]
    image: ${FASTPACA_IMAGE:-fastpaca}
    command: backups run --listen=[::]:4002 ${BACKUP_DESTINATION:-} ${BACKUP_OPTIONS:-}
    user: "10001:10001"
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    environment:
      - FASTPACA_URL=http://fastpaca.internal:4000
      - TMPDIR=/data
      # Taken from the environment of docker compose, if they are set there.
      - FASTPACA_API_KEY
      - AWS_ACCESS_KEY_ID
      - AWS_SECRET_ACCESS_KEY
      - AWS_SESSION_TOKEN
      - AWS_REGION
      - AWS_ENDPOINT_URL
      - AWS_VIRTUAL_HOSTED_STYLE_REQUEST
      - AWS_CHECKSUM_ALGORITHM
      - AWS_SERVER_SIDE_ENCRYPTION
      - AWS_SSE_KMS_KEY_ID
      - GOOGLE_SERVICE_ACCOUNT_KEY
    healthcheck:
      test: [CMD, fastpaca, health, --url, "http://127.0.0.1:4002"]
    volumes: ["backups-scratch:/data"]

  postgres:
    profiles: [postgres]
    image: ${POSTGRES_IMAGE:-postgres:16-bookworm}
    restart: unless-stopped
    environment:
      POSTGRES_USER: fastpaca
      POSTGRES_DB: fastpaca
      POSTGRES_PASSWORD:
    volumes: ["postgres:/var/lib/postgresql/data"]

  prometheus:
    profiles: [monitoring]
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v2.53.4}
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus:/etc/prometheus:ro
      - prometheus:/prometheus

  grafana:
    profiles: [monitoring]
    image: ${GRAFANA_IMAGE:-grafana/grafana:11.6.0}
    restart: unless-stopped
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/etc/grafana/dashboards:ro
      - grafana:/var/lib/grafana

volumes:
  data-1: {}
  data-2: {}
  data-3: {}
  backups-scratch: {}
  postgres: {}
  prometheus: {}
  grafana: {}
