ARG VERSION=1

FROM rust-sdk:${VERSION} AS build
WORKDIR /src
COPY <<EOF .cargo/config.toml
[source.crates-io]
replace-with = "vendored"
[source.vendored]
directory = "vendor"
EOF
COPY . .
RUN --network=none --mount=type=cache,target=target,sharing=locked \
    cargo build --release --offline && cp target/release/shop /usr/bin/

FROM rust-runtime:${VERSION}
COPY --from=build /usr/bin/shop /usr/bin/
USER server
EXPOSE 8080
CMD ["shop"]
