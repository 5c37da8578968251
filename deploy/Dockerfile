# All commands in one small image: docker build -f deploy/Dockerfile -t lsfs .
FROM rust:1-slim-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN cargo build --release --locked --bin lsfs --bin proglog --bin seekfs --bin kvs

FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates fuse3 && rm -rf /var/lib/apt/lists/* \
    && useradd --system --home /data lsfs && install -d -o lsfs -g lsfs /data
COPY --from=build /src/target/release/lsfs /src/target/release/proglog /src/target/release/seekfs /src/target/release/kvs /usr/local/bin/
RUN ln -s /usr/local/bin/seekfs /sbin/mount.seekfs
USER lsfs
WORKDIR /data
VOLUME /data
EXPOSE 8400 7070
# Only this container reaches it so. To serve others: lsfs up --bind-addr 0.0.0.0 --insecure, behind a network that you trust.
CMD ["lsfs", "up"]
