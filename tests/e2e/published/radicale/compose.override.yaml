services:
  radicale:
    deploy:
      labels:
        swarm.backup: every=1h,pause=2m
