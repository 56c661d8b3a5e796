# Base services with the settings that all compose files share.
services:
  process:
    image: ${MIRAFT_IMAGE:-miraft:latest}
    # Lets `docker compose up` build the image if it is missing.
    build: {context: .., dockerfile: deploy/Dockerfile, target: runtime}
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    logging:
      driver: json-file
      options: {max-size: 10m, max-file: "3"}

  server:
    extends: {service: process}
    command: [miraft, server, --config, /etc/miraft/server.toml]
    # Time for the storage node to flush its state. If it is killed first, it recovers the state from the log.
    stop_grace_period: 60s
    environment:
      MIRAFT_SERVER_JOIN: server-1,server-2,server-3
      MIRAFT_SERVER_LOG_LEVEL: ${MIRAFT_LOG_LEVEL:-info,openraft=warn}
      MIRAFT_META_GROUPS: ${MIRAFT_GROUPS:-1}
      MIRAFT_STORAGE_DURABILITY: ${MIRAFT_DURABILITY:-fsync}
      MIRAFT_STORAGE_BLOCK_CACHE_BYTES: ${MIRAFT_BLOCK_CACHE_BYTES:-268435456}
      MIRAFT_PROXY_ANNOUNCE_HOST: ${MIRAFT_ANNOUNCE_HOST:-127.0.0.1}
      MIRAFT_PROXY_PLAIN_LISTEN: 0.0.0.0:${MIRAFT_PLAIN_PORT_INSIDE:-6379}
      MIRAFT_PROXY_REQUIREPASS: ${MIRAFT_PASSWORD:-}
      # Protected mode is off for the reason given at the service `proxy` below.
      MIRAFT_PROXY_PROTECTED_MODE: "false"

  meta:
    extends: {service: process}
    command: [miraft-meta, --config, /etc/miraft/meta.toml]
    stop_grace_period: 30s
    environment:
      MIRAFT_META_PEERS: 1=meta-1:7300,2=meta-2:7300,3=meta-3:7300
      MIRAFT_META_GROUPS: ${MIRAFT_GROUPS:-1}
      MIRAFT_META_LOG_LEVEL: ${MIRAFT_LOG_LEVEL:-info,openraft=warn}

  storage:
    extends: {service: process}
    command: [miraft-storage, --config, /etc/miraft/storage.toml]
    # Time to flush the state. If the node is killed first, it recovers the state from the log.
    stop_grace_period: 60s
    environment:
      MIRAFT_STORAGE_META: meta-1:7300,meta-2:7300,meta-3:7300
      MIRAFT_STORAGE_DURABILITY: ${MIRAFT_DURABILITY:-fsync}
      MIRAFT_STORAGE_BLOCK_CACHE_BYTES: ${MIRAFT_BLOCK_CACHE_BYTES:-268435456}
      MIRAFT_STORAGE_LOG_LEVEL: ${MIRAFT_LOG_LEVEL:-info,openraft=warn}

  proxy:
    extends: {service: process}
    command: [miraft-proxy, --config, /etc/miraft/proxy.toml]
    stop_grace_period: 30s
    environment:
      MIRAFT_PROXY_META: meta-1:7300,meta-2:7300,meta-3:7300
      MIRAFT_PROXY_ANNOUNCE_HOST: ${MIRAFT_ANNOUNCE_HOST:-127.0.0.1}
      MIRAFT_PROXY_PLAIN_LISTEN: 0.0.0.0:${MIRAFT_PLAIN_PORT_INSIDE:-6379}
      MIRAFT_PROXY_REQUIREPASS: ${MIRAFT_PASSWORD:-}
      # Clients connect through a published port, so none looks local to the proxy. Instead of protected mode, the port
      # is published on the loopback interface only, and start.sh requires a password for other addresses.
      MIRAFT_PROXY_PROTECTED_MODE: "false"
      MIRAFT_PROXY_LOG_LEVEL: ${MIRAFT_LOG_LEVEL:-info,openraft=warn}
