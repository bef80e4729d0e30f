# A private registry with a password. Its route provides HTTPS: see docs/howto/routes.md.
#
#   htpasswd -cB htpasswd alice
#   REGISTRY_ROUTE=registry.example.com swarmctl deploy
#   swarmctl registry login --username alice registry.example.com
services:
  server:
    # Do not move this image into the registry itself, which could then not start on a new node.
    image: ${REGISTRY_IMAGE:-registry:3}
    command: [serve, /etc/registry.yml]
    environment:
      OTEL_TRACES_EXPORTER: none
    volumes: ["images:/var/lib/registry"]
    secrets: [htpasswd]
    configs:
      - {source: settings, target: /etc/registry.yml}
    deploy:
      labels:
        # The registry can take minutes to confirm a large layer.
        swarm.route: ${REGISTRY_ROUTE:?set it to the host of the registry},port=5000,timeout=10m

volumes:
  images:
secrets:
  htpasswd: {file: htpasswd}
configs:
  settings: {file: registry.yml}
