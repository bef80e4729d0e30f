services:
  mediawiki:
    deploy:
      labels:
        swarm.backup: every=1h,pause=2m
  database:
    deploy:
      labels:
        swarm.backup: every=1h,pause=2m
