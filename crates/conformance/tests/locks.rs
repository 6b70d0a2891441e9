//! Runs the suite of locks and keys on every engine.

use althing_conformance::suite::Setup;
use althing_conformance::{Deployment, run_on_setups, servers};

fn main() -> std::process::ExitCode {
    let singles = [
        Setup::new("memory", "", || Some(Deployment::local("mem:"))),
        Setup::new("sqlite", "", servers::sqlite),
        Setup::new("postgres", "postgres", servers::postgres),
        Setup::new("postgres_advisory", "postgres", servers::postgres_advisory),
        Setup::new("mariadb", "mariadb", servers::mysql),
        Setup::new("redis", "redis", servers::redis),
    ];
    // A renewal waits for all earlier writes, and so for a busy disk. No case cuts the power.
    let zookeeper = || servers::zookeeper_with(3, "forceSync=no");
    let clusters = [
        Setup::new("zookeeper", "zookeeper", zookeeper),
        Setup::new("etcd", "etcd, soak", servers::etcd),
        Setup::new("althing_raft", "", || Some(servers::althing("raft"))).with_faults_in_xtask(),
        Setup::new("althing_paxos", "soak", || Some(servers::althing("paxos"))),
    ];
    let engines = singles.into_iter().chain(clusters.map(Setup::with_incidents_in_soak));
    let current_etcd = Setup::new("etcd_3_7", "etcd-3.7", servers::etcd_3_7);
    let proxy = Setup::new("etcd_proxy", "etcd-3.7, soak", servers::etcd_proxy);
    let others = servers::variants().chain([current_etcd.with_incidents_in_soak(), proxy]);
    let all = engines.map(Setup::documented).chain(others).chain(Setup::given());
    run_on_setups(&Vec::from_iter(all))
}
