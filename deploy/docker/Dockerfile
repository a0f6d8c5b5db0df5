# Build from the root of the repository, with BuildKit:
#   docker build -f deploy/docker/Dockerfile -t geminga:0.5.0 .

FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    cargo build --locked --profile dist -p geminga \
    && install -Ds target/dist/geminga /out/geminga \
    && cargo build --locked --release --manifest-path broker/tables/Cargo.toml --target-dir target/tables \
    && install -Ds target/tables/release/geminga-tables /out/geminga-tables \
    && mkdir /out/state

FROM busybox:1.37-musl AS busybox

# glibc, libgcc and the public CA certificates. The Debian release must match the build stage's.
FROM gcr.io/distroless/cc-debian12:nonroot
# The Helm chart needs sh to derive a broker's addresses, and Compose needs wget for health checks.
COPY --from=busybox /bin/busybox /usr/bin/sh
COPY --from=busybox /bin/busybox /usr/bin/wget
COPY --from=build /out/geminga /out/geminga-tables /usr/bin/
COPY LICENSE /usr/share/doc/geminga/copyright
# A new named volume takes its owner from this directory.
COPY --from=build --chown=65532:65532 /out/state /var/lib/geminga
USER 65532:65532
WORKDIR /var/lib/geminga
# Pulsar and HTTP, each without and with TLS; a bookie and its probes.
EXPOSE 6650 6651 8080 8443 3181 8000
# Kafka, MQTT and AMQP, each without and with TLS; NSQ's TCP, HTTP and HTTPS; RocketMQ and its name server.
EXPOSE 9092 9093 1883 8883 5672 5671 4150 4151 4152 8081 9876
ENTRYPOINT ["/usr/bin/geminga"]
CMD ["--help"]
