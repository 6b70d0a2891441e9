# Build from the repository root: docker build -f ops/Dockerfile -t althing .
# To try it: docker run -p 127.0.0.1:2379:2379 -e ALTHING_LISTEN_CLIENT=0.0.0.0:2379 \
#   -e ALTHING_ADVERTISE_CLIENT=127.0.0.1:2379 -e ALTHING_INSECURE=true althing
FROM rust:1.95-bookworm AS build
WORKDIR /althing
COPY . .
RUN cargo build --profile dist --locked -p althing-cli

FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/*
RUN useradd --system --home-dir /var/lib/althing --create-home althing
COPY --from=build /althing/target/dist/althing /usr/bin/althing
USER althing
WORKDIR /var/lib/althing
VOLUME /var/lib/althing
EXPOSE 2379 2380
# To serve other containers, the node must listen beyond loopback. That requires TLS or --insecure.
ENTRYPOINT ["/usr/bin/althing"]
CMD ["serve", "--data", "/var/lib/althing/data"]
