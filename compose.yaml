# Three servers for a first try: docker compose up
#
#   redis-cli -p 6480         any client
#   redis-cli -c -p 6380      a cluster client
#   http://localhost:8301     the console
#   127.0.0.1:7301 to 7303    the admin gRPC
#
# All ports are published on the loopback interface only. More: docs/operating/docker.md.
x-server: &server
  # The image is built here, so no registry is asked for it.
  pull_policy: never
  environment:
    MIRAFT_TRUSTED_NETWORK: "yes"
    # A cluster from before 0.14.0 has had this setting, and would lose it.
    MIRAFT_CLUSTER_WIDE_CLIENTS: "yes"
    MIRAFT_READY_LINE: >-
      ready: redis-cli -p ${MIRAFT_PLAIN_PORT_1:-6480} (plain) or redis-cli -c -p ${MIRAFT_PORT_1:-6380} (cluster);
      console at http://localhost:${MIRAFT_ADMIN_PORT_1:-8301}/
  volumes:
    # In a directory named miraft, the volume `archive` would be that of deploy/docker-compose.yml.
    - ${MIRAFT_ARCHIVE_VOLUME:-backups}:/backups

services:
  server-1:
    <<: *server
    extends: {file: deploy/docker-compose.servers.yml, service: server-1}
    ports: ["127.0.0.1:${MIRAFT_GRPC_PORT_1:-7301}:7300"]

  server-2:
    <<: *server
    extends: {file: deploy/docker-compose.servers.yml, service: server-2}
    ports: ["127.0.0.1:${MIRAFT_GRPC_PORT_2:-7302}:7300"]

  server-3:
    <<: *server
    extends: {file: deploy/docker-compose.servers.yml, service: server-3}
    ports: ["127.0.0.1:${MIRAFT_GRPC_PORT_3:-7303}:7300"]

volumes:
  backups:
  server-1:
  server-2:
  server-3:
