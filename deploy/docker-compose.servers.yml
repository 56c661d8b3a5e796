# 3 servers, each a meta node, a storage node and a proxy in one process. The cluster forms by itself.
#
#   deploy/start.sh --servers     builds the image if there is none, starts all, waits until the cluster serves
#   deploy/stop.sh --servers      stops it; --purge removes the data as well
#
# Settings: .env (see .env.example). A server listens on the port it is published under, so that one
# announced address serves clients on either side. More: docs/reference/containers.md.
services:
  server-1:
    extends: {file: base.yml, service: server}
    # Lets `docker compose up` build the image if it is missing, once for all services.
    build: {context: .., dockerfile: deploy/Dockerfile, target: runtime}
    environment:
      MIRAFT_SERVER_ADVERTISE: server-1
      MIRAFT_PROXY_LISTEN: 0.0.0.0:${MIRAFT_PORT_1:-6380}
      MIRAFT_PROXY_ANNOUNCE_PORT: ${MIRAFT_PORT_1:-6380}
      MIRAFT_PROXY_ANNOUNCE_HOSTNAME: server-1
      MIRAFT_PROXY_ANNOUNCE_PLAIN_PORT: ${MIRAFT_PLAIN_PORT_1:-6480}
      MIRAFT_PROXY_ANNOUNCE_SENTINEL_PORT: ${MIRAFT_SENTINEL_PORT_1:-26379}
    volumes:
      - server-1:/var/lib/miraft
    ports:
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_PORT_1:-6380}:${MIRAFT_PORT_1:-6380}"
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_PLAIN_PORT_1:-6480}:${MIRAFT_PLAIN_PORT_INSIDE:-6379}"
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_SENTINEL_PORT_1:-26379}:26379"
      - "127.0.0.1:${MIRAFT_ADMIN_PORT_1:-8301}:8082"

  server-2:
    extends: {file: base.yml, service: server}
    environment:
      MIRAFT_SERVER_ADVERTISE: server-2
      MIRAFT_PROXY_LISTEN: 0.0.0.0:${MIRAFT_PORT_2:-6381}
      MIRAFT_PROXY_ANNOUNCE_PORT: ${MIRAFT_PORT_2:-6381}
      MIRAFT_PROXY_ANNOUNCE_HOSTNAME: server-2
      MIRAFT_PROXY_ANNOUNCE_PLAIN_PORT: ${MIRAFT_PLAIN_PORT_2:-6481}
      MIRAFT_PROXY_ANNOUNCE_SENTINEL_PORT: ${MIRAFT_SENTINEL_PORT_2:-26380}
    volumes:
      - server-2:/var/lib/miraft
    ports:
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_PORT_2:-6381}:${MIRAFT_PORT_2:-6381}"
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_PLAIN_PORT_2:-6481}:${MIRAFT_PLAIN_PORT_INSIDE:-6379}"
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_SENTINEL_PORT_2:-26380}:26379"
      - "127.0.0.1:${MIRAFT_ADMIN_PORT_2:-8302}:8082"

  server-3:
    extends: {file: base.yml, service: server}
    environment:
      MIRAFT_SERVER_ADVERTISE: server-3
      MIRAFT_PROXY_LISTEN: 0.0.0.0:${MIRAFT_PORT_3:-6382}
      MIRAFT_PROXY_ANNOUNCE_PORT: ${MIRAFT_PORT_3:-6382}
      MIRAFT_PROXY_ANNOUNCE_HOSTNAME: server-3
      MIRAFT_PROXY_ANNOUNCE_PLAIN_PORT: ${MIRAFT_PLAIN_PORT_3:-6482}
      MIRAFT_PROXY_ANNOUNCE_SENTINEL_PORT: ${MIRAFT_SENTINEL_PORT_3:-26381}
    volumes:
      - server-3:/var/lib/miraft
    ports:
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_PORT_3:-6382}:${MIRAFT_PORT_3:-6382}"
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_PLAIN_PORT_3:-6482}:${MIRAFT_PLAIN_PORT_INSIDE:-6379}"
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_SENTINEL_PORT_3:-26381}:26379"
      - "127.0.0.1:${MIRAFT_ADMIN_PORT_3:-8303}:8082"

volumes:
  archive:
  server-1:
  server-2:
  server-3:
