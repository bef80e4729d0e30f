FROM packages:traefik
EXPOSE 80
ENTRYPOINT ["traefik"]
