# One address for all routes. keepalived keeps it on a manager whose proxy serves.
# docs/howto/routes.md explains the variables.
name: address
services:
  keepalived:
    build: .
    restart: always
    network_mode: host
    cap_add: [NET_ADMIN, NET_RAW]
    mem_limit: 64m
    environment:
      ADDRESS: ${ADDRESS:?the address of the site}
      MANAGERS: ${MANAGERS:?the addresses of all managers, separated by spaces}
      MOVE_COMMAND: ${MOVE_COMMAND:-}
    deploy:
      mode: global
      placement: {constraints: [node.role==manager]}
      update_config: {monitor: 3s}
