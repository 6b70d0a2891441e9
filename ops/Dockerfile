# Build from the repository root: docker build -f ops/Dockerfile -t althing .
# To try it: docker run -p 127.0.0.1:2379:2379 -e ALTHING_LISTEN_CLIENT=0.0.0.0:2379 \
#   -e ALTHING_ADVERTISE_CLIENT=127.0.0.1:2379 -e ALTHING_INSECURE=true althing
# With `--target etcd`, the image starts as etcd's does.
FROM rust:1.100-bookworm AS build
WORKDIR /althing
COPY . .
RUN cargo build --profile dist --locked -p althing-cli

FROM golang:1.27-bookworm AS tools
WORKDIR /tools
ENV CGO_ENABLED=0
# `go install` refuses these modules, because they have `replace` directives.
RUN go mod init tools \
    && go get go.etcd.io/etcd/etcdctl/v3@v3.7.4 go.etcd.io/etcd/etcdutl/v3@v3.7.4 \
    && go build -o bin/etcdctl go.etcd.io/etcd/etcdctl/v3 \
    && go build -o bin/etcdutl go.etcd.io/etcd/etcdutl/v3

FROM debian:bookworm-slim AS base
# The chart calls the Kubernetes API with curl.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/*
# Existing volumes belong to 999, which Debian gives to the first system user.
RUN groupadd --system --gid 999 althing \
    && useradd --system --uid 999 --gid 999 --home-dir /var/lib/althing --create-home althing \
    && install -d -o althing -g althing /var/lib/etcd /var/etcd /etcd-data
COPY --from=tools /tools/bin/ /usr/local/bin/
COPY --from=build /althing/target/dist/althing /usr/bin/althing
RUN ln -s /usr/bin/althing /usr/bin/etcd && ln -s /usr/bin/althing /usr/local/bin/etcd
# Kubernetes can check `runAsNonRoot` only for a number.
USER 999:999
EXPOSE 2379 2380

FROM base AS etcd
ENV ALTHING_LOG_FORMAT=json
WORKDIR /var/lib/etcd
CMD ["/usr/local/bin/etcd"]

# The last stage is the default target.
FROM base AS althing
WORKDIR /var/lib/althing
VOLUME /var/lib/althing
# To serve other containers, the node must listen beyond loopback. That requires TLS or --insecure.
ENTRYPOINT ["/usr/bin/althing"]
CMD ["serve", "--data", "/var/lib/althing/data"]
