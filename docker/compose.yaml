# One node. Run in the directory of this file:
#     docker compose up -d --build        (docker-compose with the older program)
# To serve other machines, set FASTPACA_API_KEY and PUBLISH_ADDRESS=0.0.0.0 in .env. See docs/deployment.md for more.
# For continuous backups, set COMPOSE_PROFILES=backups, BACKUP_DESTINATION and the bucket's credentials in .env.
services:
  fastpaca:
    image: ${FASTPACA_IMAGE:-fastpaca}
    build:
      context: ..
      dockerfile: docker/Dockerfile
    user: "10001:10001"
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    # Longer than FASTPACA_SHUTDOWN_TIMEOUT_MS (25 s).
    stop_grace_period: 30s
    environment:
      # Taken from the environment of docker compose, if they are set there.
      - FASTPACA_API_KEY
      - FASTPACA_CLUSTER_SECRET
      - FASTPACA_POSTGRES_URL
    ports:
      - "${PUBLISH_ADDRESS:-127.0.0.1}:4000:4000"
    volumes:
      - data:/data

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
      - FASTPACA_URL=http://fastpaca:4000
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

volumes:
  data: {}
  backups-scratch: {}
