# A proxy on port 8083 of every node with two services behind it: http://blog.localhost:8083 reaches
# `blog`. A new service needs no change of the proxy.
#
#   swarmctl deploy
services:
  proxy:
    image: ${NGINX_IMAGE:-nginx:1.29}
    ports: ["8083:80"]
    configs:
      - {source: proxy, target: /etc/nginx/conf.d/default.conf}
    deploy: {mode: global}
  blog:
    image: ${WEB_IMAGE:-traefik/whoami:v1.11}
    environment: {PORT: 80}
  wiki:
    image: ${WEB_IMAGE:-traefik/whoami:v1.11}
    environment: {PORT: 80}

configs:
  proxy: {file: proxy.conf}
