# Build from the repository root: docker build -f deploy/Dockerfile -t ringhold .
# This build has no profile-guided optimization. image.sh builds the image around a binary that has.
ARG RUST_IMAGE=rust:1.100-bookworm
FROM ${RUST_IMAGE} AS build
WORKDIR /src
COPY . .
# For `ringhold version`: --build-arg BUILD_COMMIT=$(git rev-parse HEAD)
ARG BUILD_COMMIT
RUN CARGO_PROFILE_DIST_DEBUG=0 cargo build --profile dist --locked -p ringhold-cli \
    && deploy/rootfs.sh target/dist/ringhold /out

FROM scratch
COPY --from=build /out/root /
# A new volume takes its owner and its permissions from these directories.
COPY --from=build --chown=65532:65532 /out/writable /
VOLUME /data
WORKDIR /data
USER 65532:65532
# These addresses need a password and a cluster secret, or RINGHOLD_INSECURE=true.
ENV RINGHOLD_HTTP=0.0.0.0:7380 \
    RINGHOLD_RESP=0.0.0.0:7379 \
    RINGHOLD_RESP_CLUSTER=0.0.0.0:7389 \
    RINGHOLD_PEER=0.0.0.0:7381
# `serve` keeps its files in /data/ringhold.
ENV XDG_STATE_HOME=/data
# `redis-server` reads the configuration files that are mounted below this directory.
ENV BITNAMI_ROOT_DIR=/opt/bitnami
EXPOSE 6379 7379 7380 7381 7389
HEALTHCHECK --interval=2s --timeout=5s --start-period=5m CMD ["ringhold", "node", "ready"]
ENTRYPOINT ["docker-entrypoint.sh"]
