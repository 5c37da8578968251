# One file: docker build -f deploy/Dockerfile -t lsfs .
# With a shell and fusermount3, for the manifests of seekfs: docker build -f deploy/Dockerfile --target with-shell -t lsfs:with-shell .
FROM rust:1-bookworm AS build
WORKDIR /src
COPY . .
# For `lsfs --version`: --build-arg LSFS_COMMIT=$(git rev-parse --short=8 HEAD)
ARG LSFS_COMMIT
RUN cargo xtask dist && mkdir /opt/lsfs /opt/data && tar -xzf target/packages/*.tar.gz --strip-components=1 -C /opt/lsfs

FROM debian:bookworm-slim AS with-shell
COPY --from=build /src/target/packages/*.deb /tmp/
RUN apt-get update && apt-get install -y /tmp/*.deb && rm -rf /tmp/*.deb /var/lib/apt/lists/*
USER lsfs
ENTRYPOINT ["lsfs"]

FROM scratch
COPY --from=build /opt/lsfs/lsfs /lsfs
COPY --from=build /opt/lsfs/share/doc/lsfs/LICENSE-* /opt/lsfs/share/doc/lsfs/THIRD-PARTY-NOTICES /licenses/
# For buckets and webhooks with TLS.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build --chown=65532:65532 /opt/data /data
USER 65532:65532
VOLUME /data
EXPOSE 8400 8401
HEALTHCHECK CMD ["/lsfs", "status", "--ready"]
ENTRYPOINT ["/lsfs"]
# Everybody who reaches the ports may do all: publish them only to a network that you trust.
CMD ["up", "--data-dir", "/data", "--bind-addr", "0.0.0.0:8401", "--insecure"]
