# What a preview adds to compose.yaml: visitors need one of the lines user:password in PREVIEW_USERS.
services:
  web:
    deploy:
      replicas: 1
      labels:
        swarm.route: ${COMPOSE_PROJECT_NAME}.${PREVIEW_DOMAIN},port=8080,tls=${TLS:-auto},auth=secret:preview_users
        swarm.update-steps: ""
secrets:
  preview_users:
    environment: PREVIEW_USERS
