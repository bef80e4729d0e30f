services:
  wordpress:
    deploy:
      labels:
        swarm.backup: every=1h,pause=2m
  db:
    deploy:
      labels:
        swarm.backup: every=1h,pause=2m
