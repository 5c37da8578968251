# Tasks for developers. `just` lists them; `just --show NAME` prints what one does.

export SEEKFS_S3_ENDPOINT := env("SEEKFS_S3_ENDPOINT", "http://127.0.0.1:9000")
export SEEKFS_S3_BUCKET := env("SEEKFS_S3_BUCKET", "seekfs")
export AWS_ACCESS_KEY_ID := env("AWS_ACCESS_KEY_ID", "minioadmin")
export AWS_SECRET_ACCESS_KEY := env("AWS_SECRET_ACCESS_KEY", "minioadmin")
seekfs := "cargo run --release --quiet --bin seekfs --"
listen := env("SEEKFS_API_LISTEN", "127.0.0.1:7070")
namespace := env("SEEKFS_NS", "demo")

[private]
default:
    @just --list --unsorted

# Build the command that is all of them
build:
    cargo build --release --bin lsfs

# Static archives, and packages for Debian and RPM
dist:
    cargo xtask dist

# The quick tests; CONTRIBUTING.md has the other tiers
test:
    cargo test

# Those of the Python package
test-python:
    python/test

# What must hold before a change is accepted
ci:
    .ci/run

# The benches of the engine; bench/README.md has the others
bench *ARGS:
    cd bench && cargo run --release --features peers -- {{ARGS}}

# Serve a directory
run-fs DIR="seekfs-objects":
    mkdir -p {{DIR}}
    {{seekfs}} serve --s3-endpoint {{absolute_path(DIR)}} --api-listen {{listen}}

# Serve a bucket of an S3 server
run-sdk CACHE="seekfs-cache":
    {{seekfs}} serve --cache-l2-segment-path {{CACHE}} --api-listen {{listen}}

# The same with Amazon's own client, which needs cmake, clang and libclang-dev
run-crt:
    cargo run --release --quiet --features crt --bin seekfs -- serve --s3-engine crt --api-listen {{listen}}

# And with a cache on the disk
run-crt-slab CACHE="seekfs-cache":
    cargo run --release --quiet --features crt --bin seekfs -- serve --s3-engine crt --cache-l2-segment-path {{CACHE}} \
        --api-listen {{listen}}

# An S3 server on this machine, with the bucket made
s3-server DIR="s3-buckets":
    mkdir -p {{DIR}}/"$SEEKFS_S3_BUCKET"
    cargo run --quiet --package seekfs --example s3-server -- {{DIR}} "$(echo "$SEEKFS_S3_ENDPOINT" | sed 's,.*//,,')"

# MinIO in the Kubernetes namespace `object`, without a disk of its own
minio-apply:
    helm repo add minio https://charts.min.io/ --force-update
    helm upgrade --install minio minio/minio --namespace object --create-namespace \
        --values deploy/kubernetes/minio.yaml --set persistence.enabled=false

# The same with a persistent volume
minio-apply-pv SIZE="20Gi":
    helm repo add minio https://charts.min.io/ --force-update
    helm upgrade --install minio minio/minio --namespace object --create-namespace \
        --values deploy/kubernetes/minio.yaml --set persistence.enabled=true,persistence.size={{SIZE}}

# Reach MinIO on the ports 9000 and 9001 of this machine
minio-port-forward:
    kubectl --namespace object port-forward service/minio 9000:9000 & \
    kubectl --namespace object port-forward service/minio-console 9001:9001 & wait

# Tell MinIO's client where the server is
mc-alias:
    mc alias set seekfs "$SEEKFS_S3_ENDPOINT" "$AWS_ACCESS_KEY_ID" "$AWS_SECRET_ACCESS_KEY"

# Make the bucket
mc-mb:
    mc mb --ignore-existing "seekfs/$SEEKFS_S3_BUCKET"

# Upload a file under any key; `seekfs gen-manifest --object KEY` puts it into a version
mc-upload FILE KEY:
    mc cp {{FILE}} "seekfs/$SEEKFS_S3_BUCKET/{{KEY}}"

# Upload a file where `just manifest-gen PATH` looks for it
mc-upload-ns FILE PATH:
    mc cp {{FILE}} "seekfs/$SEEKFS_S3_BUCKET/namespaces/{{namespace}}/files/{{PATH}}"

# Make a version with an uploaded file
manifest-gen PATH:
    {{seekfs}} gen-manifest --ns {{namespace}} --path {{PATH}}

# Size and hash of a file, from the server
smoke-head PATH:
    curl --fail --silent --show-error --head --get "http://{{listen}}/blob" \
        --data-urlencode "ns={{namespace}}" --data-urlencode "path={{PATH}}"

# Read a file from the server, and say how fast
smoke-stream PATH:
    curl --fail --silent --show-error --get "http://{{listen}}/blob" --output /dev/null \
        --data-urlencode "ns={{namespace}}" --data-urlencode "path={{PATH}}" \
        --write-out '%{size_download} bytes, %{speed_download} bytes/s\n'

# Publish the documents into a directory, and read them back
smoke-demo:
    #!/usr/bin/env bash
    set -euo pipefail
    dir=$(mktemp -d)
    trap 'rm -rf "$dir"' EXIT
    export SEEKFS_S3_ENDPOINT="$dir/objects"
    {{seekfs}} publish docs --ns {{namespace}}
    {{seekfs}} get / "$dir/copy" --ns {{namespace}}
    diff -r docs "$dir/copy" && echo the same
