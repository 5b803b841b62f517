# syntax=docker/dockerfile:1
# Builds an image that contains only the statically linked program, and the public CA certificates for object stores.
#
#   docker build -t varve --build-arg REVISION=$(git rev-parse --short=12 HEAD) .
#   docker run --rm varve version
#
# To use existing programs instead of compiling, put them into DIR/image/amd64/usr/local/bin/varve, and the same for other platforms, as
# .ci/package does:
#
#   docker buildx build --build-context build=DIR --platform linux/amd64,linux/arm64 .

FROM rust:1.95-slim-bookworm AS build
WORKDIR /src
# The program is linked statically with musl (docs/adr/0010-static-musl.md). The C dependencies (zstd, aws-lc, mimalloc) need musl-gcc.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends musl-tools \
    && rm -rf /var/lib/apt/lists/* \
    && rustup target add "$(uname -m)-unknown-linux-musl"
COPY . .
ARG REVISION=
ARG TARGETARCH
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target,sharing=locked \
    target="$(uname -m)-unknown-linux-musl" \
    && BUILT_FROM_COMMIT="$REVISION" cargo build --profile dist --locked --package varve --features cpu-profile --target "$target" \
    && install -D "target/$target/dist/varve" "/image/$TARGETARCH/usr/local/bin/varve" \
    && install -d "/image/$TARGETARCH/etc/varve" "/image/$TARGETARCH/var/lib/varve"

# A stage of its own, because `build` can be replaced. The certificates are the same on all platforms.
FROM --platform=$BUILDPLATFORM rust:1.95-slim-bookworm AS certificates

FROM scratch
ARG VERSION=0.1.0
ARG REVISION=
ARG TARGETARCH
LABEL org.opencontainers.image.title="varve" \
      org.opencontainers.image.description="A distributed commit log, replicated over servers, for Kafka and gRPC clients" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$REVISION"
COPY --from=certificates /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=certificates /usr/share/doc/ca-certificates/copyright /usr/share/doc/ca-certificates/
# New volumes get the owner of these directories.
COPY --from=build --chown=65532:65532 /image/$TARGETARCH /
# CPU profiles need a directory for temporary files. This one is writable even if the root file system is read-only.
ENV PATH=/usr/local/bin \
    TMPDIR=/dev/shm \
    VARVE_DATA_DIR=/var/lib/varve/data
# A numeric id, so that Kubernetes can verify that it is not root.
USER 65532:65532
# The program writes only to /var/lib/varve and TMPDIR, so the root file system can be read-only.
VOLUME ["/var/lib/varve"]
# gRPC, gossip (TCP and UDP), health checks and metrics.
EXPOSE 8400/tcp 8401/tcp 8401/udp 8402/tcp
STOPSIGNAL SIGTERM
ENTRYPOINT ["varve"]
CMD ["server"]
