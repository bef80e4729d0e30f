FROM packages:radicale
COPY radicale/entrypoint.sh /usr/local/bin/
VOLUME /config /data
EXPOSE 5232
ENTRYPOINT ["entrypoint.sh"]
CMD ["python3", "-m", "radicale", "--config", "/config/config"]
