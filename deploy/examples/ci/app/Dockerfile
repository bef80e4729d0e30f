ARG BASE=busybox:1.37
FROM $BASE
COPY . /app
CMD ["busybox", "httpd", "-f", "-p", "8080", "-h", "/app/site"]
