//! Everything that a test can need, with its version and its source.

use std::net::{Ipv6Addr, TcpListener};
use std::process::Command;

use super::Source::{
    Conda, Debian, Go, Lab, Machine, Maven, Npm, PlantedCommand, PyPi, Release, Run, System,
};
use super::{Need, Source};

/// What the tests of an ordinary run need.
pub const EVERYDAY: &[Need] = &[
    new("acl", "setfacl", System(&["acl"])),
    new("bindfs", "bindfs", System(&["bindfs"])),
    new("chromium", "chromium-headless-shell", System(&["chromium-headless-shell"])),
    new("curl", "curl", System(&["curl"])),
    new("etcd", "etcd", System(&["etcd-server"])),
    new("etcdctl", "etcdctl", System(&["etcd-client"])),
    new("galera", "libgalera_smm.so", System(&["galera-4"])).on(&["mariadb"]),
    // Debian's Go is too old for etcd's modules.
    new("go", "go", System(&[])),
    new("ip", "ip", System(&["iproute2"])),
    new("java", "javac", System(&["default-jdk-headless"])),
    new("mariadb", "mariadbd", System(&["mariadb-server"])),
    new("memcached", "memcached", System(&["memcached"])),
    new("mvn", "mvn", System(&["maven"])),
    new("nginx", "nginx", System(&["nginx-light"])),
    new("nodejs", "npm", System(&["npm"])),
    new("openssl", "openssl", System(&["openssl"])),
    // Kafka's client library is compiled against them.
    new("openssl-headers", "openssl/ssl.h", System(&["libssl-dev", "pkg-config", "g++", "make"])),
    new("parallel", "parallel", System(&["parallel"])),
    new("patroni", "patroni", System(&["patroni"])).on(&["postgres"]),
    new("pgbouncer", "pgbouncer", System(&["pgbouncer"])).on(&["postgres"]),
    new("pgpool", "pgpool", System(&["pgpool2"])).on(&["postgres", "root"]),
    new("postgres", "postgres", System(&["postgresql"])),
    new("redis", "redis-server", System(&["redis-server"])),
    new("slurm", "slurmctld", System(&["slurmctld", "slurmd", "slurm-client", "munge"])),
    new("sshd", "sshd", System(&["openssh-server", "procps"])).on(&["ip", "root"]),
    new("strace", "strace", System(&["strace"])),
    new("systemd", "systemd-analyze", System(&["systemd"])),
    new("valgrind", "valgrind", System(&["valgrind"])),
    new("zookeeper", "zookeeper.jar", System(&["zookeeper"])).on(&["java"]),
    new("etcd-3.5", "etcd", Debian("trixie", &["etcd-server", "etcd-client"])),
    new("nats", "nats-server", Debian("trixie", &["nats-server"])),
    new("prometheus", "prometheus", Debian("trixie", &["prometheus"])),
    new("jetcd", "jetcd-core.jar", Maven(&["io.etcd:jetcd-core:0.8.7"])).on(&["java"]),
    new("kafka", "kafka_2.13.jar", Maven(&KAFKA_ARTIFACTS)).on(&["java", "openssl-headers"]),
    new("compose", "docker-compose", Conda(&["docker-compose=5.5"])),
    new("helm", "helm", Conda(&["kubernetes-helm=4.2"])),
    new("kubernetes", "kube-apiserver", Conda(&KUBERNETES_PACKAGES)),
    new("mysql", "mysqld", Conda(&["mysql-server=9.6"])),
    new("rabbitmq", "rabbitmq-server", Conda(&["rabbitmq-server=4.2"])),
    new("node-clients", "node_modules", Npm(&["etcd3@1.1.2"])).on(&["nodejs"]),
    new("pyright", "node_modules", Npm(&["pyright@1.1.414"])).on(&["nodejs"]),
    new("python-clients", "python", PyPi(&PYTHON_CLIENTS)),
    new("etcd-3.7", "etcd", Go("v3.7.4", &ETCD_MODULES)),
    // A current NATS replicates its deliveries, unlike 2.10.
    new("nats-current", "nats-server", Go("v2.15.4", &NATS_MODULES)),
    new("lab", "lab.html", Lab).on(&["nodejs"]),
    new("ipv6", "", Machine(|| TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok())),
    // With `/proc`, GNU's tools and a current bash.
    new("linux", "", Machine(|| cfg!(target_os = "linux"))),
    new("namespaces", "", Machine(|| can_unshare(&["--map-root-user", "--mount", "--net"]))),
    new("root", "", Machine(|| can_unshare(&["--mount", "--net"]))),
    new("planted-bugs", "", Run),
    // Many rounds or seeds, on a subject that a shorter test of `cargo test` has too.
    new("time", "", Run),
];

/// What only the tests of a soak need.
pub const IN_A_SOAK: &[Need] = &[
    new("soak", "", Run),
    // For the benchmarks, whose scripts also use GNU time.
    new("aria2", "aria2c", System(&["aria2", "mktorrent", "time"])),
    // The last release.
    new("althing-2974415f", "althing", Release("2974415f")),
    new("althing-planted", "althing", PlantedCommand),
    new("etcd-3.6", "etcd", Go("v3.6.17", &ETCD_MODULES)),
    new("kafka-3.9", "kafka_2.13.jar", Maven(&KAFKA_3_9_ARTIFACTS)),
    new("mariadb-10.5", "mariadbd", Debian("bullseye", &["mariadb-server"])),
    new("mariadb-11.8", "mariadbd", Debian("trixie", &["mariadb-server"])),
    new("mysql-8.0", "mysqld", Conda(&["mysql-server=8.0"])),
    new("postgres-12", "postgres", Conda(&["postgresql=12", "tzdata"])),
    new("postgres-14", "postgres", Conda(&["postgresql=14"])),
    new("postgres-18", "postgres", Conda(&["postgresql=18"])),
    new("rabbitmq-4.1", "rabbitmq-server", Conda(&["rabbitmq-server=4.1"])),
    new("redis-6.2", "redis-server", Conda(&["redis-server=6.2"])),
    new("redis-8", "redis-server", Conda(&["redis-server=8.8"])),
    new("valkey", "valkey-server", Conda(&["valkey-server=9.1"])),
    new("zookeeper-3.5", "zookeeper.jar", Maven(&["org.apache.zookeeper:zookeeper:3.5.10"])),
    new("zookeeper-3.9", "zookeeper.jar", Maven(&ZOOKEEPER_3_9_ARTIFACTS)),
];

const ETCD_MODULES: [(&str, &str); 3] = [
    ("etcd", "go.etcd.io/etcd/server/v3"),
    ("etcdctl", "go.etcd.io/etcd/etcdctl/v3"),
    ("etcdutl", "go.etcd.io/etcd/etcdutl/v3"),
];
/// The broker, its command-line clients and their logger.
const KAFKA_ARTIFACTS: [&str; 3] = [
    "org.apache.kafka:kafka_2.13:4.4.0",
    "org.apache.kafka:kafka-tools:4.4.0",
    "org.slf4j:slf4j-simple:1.7.36",
];
const KAFKA_3_9_ARTIFACTS: [&str; 3] = [
    "org.apache.kafka:kafka_2.13:3.9.2",
    "org.slf4j:slf4j-simple:1.7.36",
    // Only ZooKeeper uses it, and its jar has the name of one that the broker needs.
    "io.dropwizard.metrics:metrics-core:4.1.12.1:test",
];
const KUBERNETES_PACKAGES: [&str; 2] = ["kubernetes-server=1.34", "kubernetes-client=1.34"];
const NATS_MODULES: [(&str, &str); 1] = [("nats-server", "github.com/nats-io/nats-server/v2")];
const PYTHON_CLIENTS: [&str; 4] =
    ["etcd3gw==2.8.0", "aetcd==1.0.0", "nats-py==2.17.0", "pika==1.5.2"];
/// The server leaves two libraries to its distribution.
const ZOOKEEPER_3_9_ARTIFACTS: [&str; 3] = [
    "org.apache.zookeeper:zookeeper:3.9.4",
    "io.dropwizard.metrics:metrics-core:4.1.12.1",
    "org.xerial.snappy:snappy-java:1.1.10.5",
];

const fn new(name: &'static str, file: &'static str, source: Source) -> Need {
    Need { name, file, source, runs_on: &[] }
}

impl Need {
    const fn on(self, runs_on: &'static [&'static str]) -> Self {
        Self { runs_on, ..self }
    }
}

fn can_unshare(options: &[&str]) -> bool {
    let output = Command::new("unshare").args(options).arg("true").output();
    output.is_ok_and(|output| output.status.success())
}
