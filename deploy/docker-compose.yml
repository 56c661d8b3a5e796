# 3 meta nodes, 3 storage nodes (6 with MIRAFT_NODES=6), 3 proxies. The cluster forms by itself.
#
#   deploy/start.sh        builds the image if there is none, starts all, waits until the cluster serves
#   deploy/stop.sh         stops it; --purge removes the data as well
#
# Settings: .env (see .env.example). A proxy listens on the port it is published under, so that one
# announced address serves clients on either side. More: docs/reference/containers.md.
services:
  meta-1:
    extends: {file: base.yml, service: meta}
    # Lets `docker compose up` build the image if it is missing, once for all services.
    build: {context: .., dockerfile: deploy/Dockerfile, target: runtime}
    environment:
      MIRAFT_META_ID: 1
      MIRAFT_META_ADVERTISE: meta-1:7300
      MIRAFT_META_BOOTSTRAP: auto
      MIRAFT_META_EXPECTED_NODES: ${MIRAFT_NODES:-3}
    volumes:
      - meta-1:/var/lib/miraft
    ports:
      - "127.0.0.1:${MIRAFT_ADMIN_PORT_1:-8301}:8080"

  meta-2:
    extends: {file: base.yml, service: meta}
    environment:
      MIRAFT_META_ID: 2
      MIRAFT_META_ADVERTISE: meta-2:7300
      MIRAFT_META_BOOTSTRAP: auto
      MIRAFT_META_EXPECTED_NODES: ${MIRAFT_NODES:-3}
    volumes:
      - meta-2:/var/lib/miraft
    ports:
      - "127.0.0.1:${MIRAFT_ADMIN_PORT_2:-8302}:8080"

  meta-3:
    extends: {file: base.yml, service: meta}
    environment:
      MIRAFT_META_ID: 3
      MIRAFT_META_ADVERTISE: meta-3:7300
      MIRAFT_META_BOOTSTRAP: auto
      MIRAFT_META_EXPECTED_NODES: ${MIRAFT_NODES:-3}
    volumes:
      - meta-3:/var/lib/miraft
    ports:
      - "127.0.0.1:${MIRAFT_ADMIN_PORT_3:-8303}:8080"

  storage-1:
    extends: {file: base.yml, service: storage}
    environment:
      MIRAFT_STORAGE_NAME: storage-1
      MIRAFT_STORAGE_ADVERTISE: storage-1:7400
    volumes:
      - storage-1:/var/lib/miraft

  storage-2:
    extends: {file: base.yml, service: storage}
    environment:
      MIRAFT_STORAGE_NAME: storage-2
      MIRAFT_STORAGE_ADVERTISE: storage-2:7400
    volumes:
      - storage-2:/var/lib/miraft

  storage-3:
    extends: {file: base.yml, service: storage}
    environment:
      MIRAFT_STORAGE_NAME: storage-3
      MIRAFT_STORAGE_ADVERTISE: storage-3:7400
    volumes:
      - storage-3:/var/lib/miraft

  storage-4:
    extends: {file: base.yml, service: storage}
    profiles: [storage6]
    environment:
      MIRAFT_STORAGE_NAME: storage-4
      MIRAFT_STORAGE_ADVERTISE: storage-4:7400
    volumes:
      - storage-4:/var/lib/miraft

  storage-5:
    extends: {file: base.yml, service: storage}
    profiles: [storage6]
    environment:
      MIRAFT_STORAGE_NAME: storage-5
      MIRAFT_STORAGE_ADVERTISE: storage-5:7400
    volumes:
      - storage-5:/var/lib/miraft

  storage-6:
    extends: {file: base.yml, service: storage}
    profiles: [storage6]
    environment:
      MIRAFT_STORAGE_NAME: storage-6
      MIRAFT_STORAGE_ADVERTISE: storage-6:7400
    volumes:
      - storage-6:/var/lib/miraft

  proxy-1:
    extends: {file: base.yml, service: proxy}
    environment:
      MIRAFT_PROXY_LISTEN: 0.0.0.0:${MIRAFT_PORT_1:-6380}
      MIRAFT_PROXY_ANNOUNCE_PORT: ${MIRAFT_PORT_1:-6380}
      MIRAFT_PROXY_ANNOUNCE_HOSTNAME: proxy-1
      MIRAFT_PROXY_ANNOUNCE_PLAIN_PORT: ${MIRAFT_PLAIN_PORT_1:-6480}
      MIRAFT_PROXY_ANNOUNCE_SENTINEL_PORT: ${MIRAFT_SENTINEL_PORT_1:-26379}
    ports:
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_PORT_1:-6380}:${MIRAFT_PORT_1:-6380}"
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_PLAIN_PORT_1:-6480}:${MIRAFT_PLAIN_PORT_INSIDE:-6379}"
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_SENTINEL_PORT_1:-26379}:26379"

  proxy-2:
    extends: {file: base.yml, service: proxy}
    environment:
      MIRAFT_PROXY_LISTEN: 0.0.0.0:${MIRAFT_PORT_2:-6381}
      MIRAFT_PROXY_ANNOUNCE_PORT: ${MIRAFT_PORT_2:-6381}
      MIRAFT_PROXY_ANNOUNCE_HOSTNAME: proxy-2
      MIRAFT_PROXY_ANNOUNCE_PLAIN_PORT: ${MIRAFT_PLAIN_PORT_2:-6481}
      MIRAFT_PROXY_ANNOUNCE_SENTINEL_PORT: ${MIRAFT_SENTINEL_PORT_2:-26380}
    ports:
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_PORT_2:-6381}:${MIRAFT_PORT_2:-6381}"
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_PLAIN_PORT_2:-6481}:${MIRAFT_PLAIN_PORT_INSIDE:-6379}"
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_SENTINEL_PORT_2:-26380}:26379"

  proxy-3:
    extends: {file: base.yml, service: proxy}
    environment:
      MIRAFT_PROXY_LISTEN: 0.0.0.0:${MIRAFT_PORT_3:-6382}
      MIRAFT_PROXY_ANNOUNCE_PORT: ${MIRAFT_PORT_3:-6382}
      MIRAFT_PROXY_ANNOUNCE_HOSTNAME: proxy-3
      MIRAFT_PROXY_ANNOUNCE_PLAIN_PORT: ${MIRAFT_PLAIN_PORT_3:-6482}
      MIRAFT_PROXY_ANNOUNCE_SENTINEL_PORT: ${MIRAFT_SENTINEL_PORT_3:-26381}
    ports:
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_PORT_3:-6382}:${MIRAFT_PORT_3:-6382}"
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_PLAIN_PORT_3:-6482}:${MIRAFT_PLAIN_PORT_INSIDE:-6379}"
      - "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}:${MIRAFT_SENTINEL_PORT_3:-26381}:26379"

volumes:
  archive:
  meta-1:
  meta-2:
  meta-3:
  storage-1:
  storage-2:
  storage-3:
  storage-4:
  storage-5:
  storage-6:
