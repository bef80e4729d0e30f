# syntax=docker/dockerfile:1
FROM --platform=$BUILDPLATFORM go-sdk:1 AS build
ARG TARGETOS TARGETARCH
WORKDIR /src
RUN --mount=target=. --mount=type=cache,target=/root/.cache/go-build \
    CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH go build -trimpath -ldflags="-s -w" -o /shop .

FROM scratch
COPY --link --from=build /shop /
USER 65534:65534
EXPOSE 8080
ENTRYPOINT ["/shop"]
