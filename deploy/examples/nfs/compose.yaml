# A web server on port 8084 whose files are on an NFS server outside of the swarm. Its task can move
# to any node and loses no write. The NFS server needs its own backups.
#
#   NFS_SERVER=192.0.2.9 swarmctl deploy
services:
  web:
    image: ${BUSYBOX_IMAGE:-busybox:1.37}
    command: busybox httpd -f -h /files
    stop_signal: SIGKILL
    ports: ["8084:80"]
    volumes: ["files:/files"]

volumes:
  files:
    driver_opts:
      type: nfs
      device: ":/srv/files"
      # With `hard`, a write waits for a server that is down instead of failing.
      o: addr=${NFS_SERVER:?set it to the address of the server},vers=4.2,hard
