# Three members on one machine, without TLS or passwords.
# The image:       docker build -f ops/Dockerfile -t althing .
# The first start: CLUSTER_STATE=new docker compose -f ops/compose.yaml up --wait
name: althing

x-member: &member
  image: althing
  pull_policy: never
  entrypoint: [etcd]
  restart: unless-stopped
  healthcheck:
    test: [CMD, etcdctl, endpoint, health]
    interval: 5s
    timeout: 10s
    start_period: 5m

x-environment: &environment
  ETCD_DATA_DIR: /var/lib/althing/data
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380
  # With `existing`, members that have lost their volumes cannot start an empty cluster.
  ETCD_INITIAL_CLUSTER_STATE: ${CLUSTER_STATE:-existing}
  ETCD_INITIAL_CLUSTER_TOKEN: ${COMPOSE_PROJECT_NAME}
  ETCD_AUTO_COMPACTION_RETENTION: 1h

services:
  n1:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: n1
      ETCD_ADVERTISE_CLIENT_URLS: http://n1:2379
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["n1:/var/lib/althing"]
  n2:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: n2
      ETCD_ADVERTISE_CLIENT_URLS: http://n2:2379
    ports: ["127.0.0.1:2389:2379"]
    volumes: ["n2:/var/lib/althing"]
  n3:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: n3
      ETCD_ADVERTISE_CLIENT_URLS: http://n3:2379
    ports: ["127.0.0.1:2399:2379"]
    volumes: ["n3:/var/lib/althing"]

volumes:
  n1:
  n2:
  n3:
