FROM java-sdk:1 AS build
ARG SOURCE_DATE_EPOCH
WORKDIR /src
COPY src src
RUN <<EOF
set -e
javac -d classes src/shop/*.java
jar --create --file shop.jar --main-class shop.Shop --date "$(date -Iseconds -d @$SOURCE_DATE_EPOCH)" -C classes .
EOF

FROM java-runtime:1
WORKDIR /app
COPY --from=build --chmod=444 /src/*.jar app.jar
ENV JAVA_OPTS="-Xmx64m -XX:+UseSerialGC"
USER server
EXPOSE 8080
ENTRYPOINT exec java $JAVA_OPTS -jar app.jar
