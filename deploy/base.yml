# Base services with the settings that all compose files share.
#
# Each kind of process has a variant for every value of MIRAFT_TLS. The compose files extend those at the end, which
# select the variant.
services:
  process:
    image: ${MIRAFT_IMAGE:-miraft:latest}
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    logging:
      driver: json-file
      options: {max-size: 10m, max-file: "3"}
    environment:
      # For the CLI and miraft-health in the container.
      MIRAFT_PASSWORD: ${MIRAFT_PASSWORD:-}
      MIRAFT_OLD_CLUSTER_SECRET: ${MIRAFT_OLD_CLUSTER_SECRET:-}
      MIRAFT_CLUSTER_SECRET: ${MIRAFT_CLUSTER_SECRET:-}
      MIRAFT_CLUSTER_SECRET_REQUIRED: ${MIRAFT_CLUSTER_SECRET_REQUIRED:-true}
      # HTTP ports are published on the loopback interface only. With TLS, clients may need a certificate.
      MIRAFT_PROTECTED_CONSOLE: ${MIRAFT_TLS:-no}
      MIRAFT_CLUSTER_WIDE_CLIENTS: ${MIRAFT_CLUSTER_WIDE_CLIENTS:-}

  # Storage nodes write the archive, and `miraft backup` reads it in a container with a meta node.
  with-archive:
    extends: {service: process}
    environment:
      AWS_ACCESS_KEY_ID: ${MIRAFT_S3_ACCESS_KEY_ID:-}
      AWS_SECRET_ACCESS_KEY: ${MIRAFT_S3_SECRET_ACCESS_KEY:-}
    volumes:
      - ${MIRAFT_ARCHIVE_VOLUME:-archive}:/backups

  server-tls-no:
    extends: {service: with-archive}
    command: [miraft, server, --config, /etc/miraft/server.toml]
    # Time for the storage node to flush its state. If it is killed first, it recovers the state from the log.
    stop_grace_period: 60s
    environment:
      MIRAFT_SERVER_JOIN: server-1,server-2,server-3
      MIRAFT_SERVER_LOG_LEVEL: ${MIRAFT_LOG_LEVEL:-info,openraft=warn}
      MIRAFT_SERVER_CLUSTER_SECRET: ${MIRAFT_CLUSTER_SECRET:-}
      MIRAFT_SERVER_CLUSTER_SECRET_REQUIRED: ${MIRAFT_CLUSTER_SECRET_REQUIRED:-true}
      MIRAFT_STORAGE_ARCHIVE: ${MIRAFT_ARCHIVE:-}
      MIRAFT_STORAGE_ARCHIVE_RECIPIENTS: ${MIRAFT_ARCHIVE_RECIPIENTS:-}
      MIRAFT_META_GROUPS: ${MIRAFT_GROUPS:-1}
      # Every layout announces three masters, although the default of `miraft server` is one.
      MIRAFT_META_ANNOUNCE: all-masters
      MIRAFT_STORAGE_DURABILITY: ${MIRAFT_DURABILITY:-fsync}
      MIRAFT_STORAGE_BLOCK_CACHE_BYTES: ${MIRAFT_BLOCK_CACHE_BYTES:-268435456}
      MIRAFT_PROXY_ANNOUNCE_HOST: ${MIRAFT_ANNOUNCE_HOST:-127.0.0.1}
      MIRAFT_PROXY_PLAIN_LISTEN: 0.0.0.0:${MIRAFT_PLAIN_PORT_INSIDE:-6379}
      MIRAFT_PROXY_SENTINEL_LISTEN: 0.0.0.0:26379
      MIRAFT_PROXY_REQUIREPASS: ${MIRAFT_PASSWORD:-}
      # Protected mode is off for the reason given at the service `proxy-tls-no` below.
      MIRAFT_PROXY_PROTECTED_MODE: "false"

  meta-tls-no:
    extends: {service: with-archive}
    command: [miraft-meta, --config, /etc/miraft/meta.toml]
    stop_grace_period: 30s
    environment:
      MIRAFT_META_PEERS: 1=meta-1:7300,2=meta-2:7300,3=meta-3:7300
      MIRAFT_META_GROUPS: ${MIRAFT_GROUPS:-1}
      MIRAFT_META_LOG_LEVEL: ${MIRAFT_LOG_LEVEL:-info,openraft=warn}
      MIRAFT_META_CLUSTER_SECRET: ${MIRAFT_CLUSTER_SECRET:-}
      MIRAFT_META_CLUSTER_SECRET_REQUIRED: ${MIRAFT_CLUSTER_SECRET_REQUIRED:-true}

  storage-tls-no:
    extends: {service: with-archive}
    command: [miraft-storage, --config, /etc/miraft/storage.toml]
    # Time to flush the state. If the node is killed first, it recovers the state from the log.
    stop_grace_period: 60s
    environment:
      MIRAFT_STORAGE_META: meta-1:7300,meta-2:7300,meta-3:7300
      MIRAFT_STORAGE_DURABILITY: ${MIRAFT_DURABILITY:-fsync}
      MIRAFT_STORAGE_BLOCK_CACHE_BYTES: ${MIRAFT_BLOCK_CACHE_BYTES:-268435456}
      MIRAFT_STORAGE_LOG_LEVEL: ${MIRAFT_LOG_LEVEL:-info,openraft=warn}
      MIRAFT_STORAGE_CLUSTER_SECRET: ${MIRAFT_CLUSTER_SECRET:-}
      MIRAFT_STORAGE_CLUSTER_SECRET_REQUIRED: ${MIRAFT_CLUSTER_SECRET_REQUIRED:-true}
      MIRAFT_STORAGE_ARCHIVE: ${MIRAFT_ARCHIVE:-}
      MIRAFT_STORAGE_ARCHIVE_RECIPIENTS: ${MIRAFT_ARCHIVE_RECIPIENTS:-}

  proxy-tls-no:
    extends: {service: process}
    command: [miraft-proxy, --config, /etc/miraft/proxy.toml]
    stop_grace_period: 30s
    environment:
      MIRAFT_PROXY_META: meta-1:7300,meta-2:7300,meta-3:7300
      MIRAFT_PROXY_ANNOUNCE_HOST: ${MIRAFT_ANNOUNCE_HOST:-127.0.0.1}
      MIRAFT_PROXY_PLAIN_LISTEN: 0.0.0.0:${MIRAFT_PLAIN_PORT_INSIDE:-6379}
      MIRAFT_PROXY_SENTINEL_LISTEN: 0.0.0.0:26379
      MIRAFT_PROXY_REQUIREPASS: ${MIRAFT_PASSWORD:-}
      # Clients connect through a published port, so none looks local to the proxy. Instead of protected mode, the port
      # is published on the loopback interface only, and start.sh requires a password for other addresses.
      MIRAFT_PROXY_PROTECTED_MODE: "false"
      MIRAFT_PROXY_LOG_LEVEL: ${MIRAFT_LOG_LEVEL:-info,openraft=warn}
      MIRAFT_PROXY_CLUSTER_SECRET: ${MIRAFT_CLUSTER_SECRET:-}
      MIRAFT_PROXY_CLUSTER_SECRET_REQUIRED: ${MIRAFT_CLUSTER_SECRET_REQUIRED:-true}

  server-tls-yes:
    extends: {service: server-tls-no}
    environment:
      MIRAFT_SERVER_TLS_CLUSTER: ${MIRAFT_TLS:-no}
      MIRAFT_SERVER_TLS_CERT_FILE: /etc/miraft-tls/server.crt
      MIRAFT_SERVER_TLS_KEY_FILE: /etc/miraft-tls/server.key
      MIRAFT_SERVER_TLS_CA_CERT_FILE: /etc/miraft-tls/ca.crt
      MIRAFT_PROXY_CLUSTER_LISTENER_TLS: ${MIRAFT_TLS:-no}
      MIRAFT_PROXY_PLAIN_LISTENER_TLS: ${MIRAFT_TLS:-no}
      MIRAFT_PROXY_SENTINEL_LISTENER_TLS: ${MIRAFT_TLS:-no}
      MIRAFT_TLS_CERT_FILE: /etc/miraft-tls/admin.crt
      MIRAFT_TLS_KEY_FILE: /etc/miraft-tls/admin.key
      MIRAFT_TLS_CA_CERT_FILE: /etc/miraft-tls/ca.crt
    volumes:
      - ./certs/mounted/server:/etc/miraft-tls:ro,z

  meta-tls-yes:
    extends: {service: meta-tls-no}
    environment:
      MIRAFT_META_TLS_CLUSTER: ${MIRAFT_TLS:-no}
      MIRAFT_META_TLS_CERT_FILE: /etc/miraft-tls/meta.crt
      MIRAFT_META_TLS_KEY_FILE: /etc/miraft-tls/meta.key
      MIRAFT_META_TLS_CA_CERT_FILE: /etc/miraft-tls/ca.crt
      MIRAFT_TLS_CERT_FILE: /etc/miraft-tls/admin.crt
      MIRAFT_TLS_KEY_FILE: /etc/miraft-tls/admin.key
      MIRAFT_TLS_CA_CERT_FILE: /etc/miraft-tls/ca.crt
    volumes:
      - ./certs/mounted/meta:/etc/miraft-tls:ro,z

  storage-tls-yes:
    extends: {service: storage-tls-no}
    environment:
      MIRAFT_STORAGE_TLS_CLUSTER: ${MIRAFT_TLS:-no}
      MIRAFT_STORAGE_TLS_CERT_FILE: /etc/miraft-tls/storage.crt
      MIRAFT_STORAGE_TLS_KEY_FILE: /etc/miraft-tls/storage.key
      MIRAFT_STORAGE_TLS_CA_CERT_FILE: /etc/miraft-tls/ca.crt
    volumes:
      - ./certs/mounted/storage:/etc/miraft-tls:ro,z

  proxy-tls-yes:
    extends: {service: proxy-tls-no}
    environment:
      MIRAFT_PROXY_TLS_CLUSTER: ${MIRAFT_TLS:-no}
      MIRAFT_PROXY_TLS_CERT_FILE: /etc/miraft-tls/proxy.crt
      MIRAFT_PROXY_TLS_KEY_FILE: /etc/miraft-tls/proxy.key
      MIRAFT_PROXY_TLS_CA_CERT_FILE: /etc/miraft-tls/ca.crt
      MIRAFT_PROXY_CLUSTER_LISTENER_TLS: ${MIRAFT_TLS:-no}
      MIRAFT_PROXY_PLAIN_LISTENER_TLS: ${MIRAFT_TLS:-no}
      MIRAFT_PROXY_SENTINEL_LISTENER_TLS: ${MIRAFT_TLS:-no}
    volumes:
      - ./certs/mounted/proxy:/etc/miraft-tls:ro,z

  server-tls-optional: {extends: {service: server-tls-yes}}
  meta-tls-optional: {extends: {service: meta-tls-yes}}
  storage-tls-optional: {extends: {service: storage-tls-yes}}
  proxy-tls-optional: {extends: {service: proxy-tls-yes}}

  server: {extends: {service: "server-tls-${MIRAFT_TLS:-no}"}}
  meta: {extends: {service: "meta-tls-${MIRAFT_TLS:-no}"}}
  storage: {extends: {service: "storage-tls-${MIRAFT_TLS:-no}"}}
  proxy: {extends: {service: "proxy-tls-${MIRAFT_TLS:-no}"}}
