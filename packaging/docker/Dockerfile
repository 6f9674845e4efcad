# From the repository's root: docker build -f packaging/docker/Dockerfile -t raftkv:0.12.0 .
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --locked --release --bin kvnode --bin kvcli
RUN packaging/notices.sh /licences && cp LICENSE-MIT LICENSE-APACHE /licences

FROM debian:bookworm-slim
# curl is for health checks.
RUN apt-get update \
    && apt-get install -y --no-install-recommends curl \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 65532 --user-group --no-create-home raftkv \
    && install -d -o raftkv -g raftkv /var/lib/raftkv /var/backups/raftkv
COPY --from=build /src/target/release/kvnode /src/target/release/kvcli /usr/local/bin/
COPY --from=build /licences /usr/share/doc/raftkv
USER 65532:65532
ENV RAFTKV_DATA=/var/lib/raftkv/node
# IPv6 and IPv4, or only IPv4 if the kernel lacks IPv6.
ENV RAFTKV_LISTEN=[::]:7000
ENV RAFTKV_CLUSTER=127.0.0.1:7000
ENV RAFTKV_REDIS_OUTAGE_ERRORS=standalone
VOLUME /var/lib/raftkv
EXPOSE 7000
ENTRYPOINT ["kvnode"]
