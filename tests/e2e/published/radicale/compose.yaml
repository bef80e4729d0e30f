services:
  traefik:
    image: ${REGISTRY}/traefik:${TAG}
    restart: always
    ports:
      - "8080:80"
    networks:
      - proxy
    volumes:
      - ${DOCKER_SOCKET}:/var/run/docker.sock:ro
      - ./traefik.yml:/etc/traefik/traefik.yml:ro

  radicale:
    image: ${REGISTRY}/radicale:${TAG}
    container_name: radicale
    restart: unless-stopped
    init: true
    read_only: true
    security_opt:
      - no-new-privileges:true
    cap_drop:
      - ALL
    cap_add:
      - CHOWN
      - KILL
      - SETGID
      - SETUID
    environment:
      - PUID=1000
      - PGID=1000
    networks:
      - proxy
    volumes:
      - ./config:/config:ro
    # Traefik lists the containers before it watches their events, so it can miss one that starts
    # together with it. The event of the first health check makes it look again.
    healthcheck:
      test: ["CMD", "python3", "-c", "import socket; socket.create_connection(('127.0.0.1', 5232))"]
      interval: 15s
    labels:
      - traefik.enable=true
      - traefik.http.routers.calendar.rule=Host(`calendar.test`)

networks:
  proxy:
    driver: bridge
