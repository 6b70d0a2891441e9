//! Runs the queue suite on every engine, and the tests of the brokers and the outbox.

#[cfg(feature = "servers")]
mod brokers;
mod outbox;

use std::process::ExitCode;

use althing_conformance::suite::{self, Setup};
use althing_conformance::{Deployment, queue, servers};

fn main() -> ExitCode {
    let child = queue::run_if_child();
    #[cfg(feature = "servers")]
    let child = child.or_else(althing_conformance::orders::run_if_child);
    if let Some(code) = child {
        return code;
    }

    let with_all_jobs = [
        Setup::new("sqlite", "", servers::sqlite).equal_to_model().with_faults_in_xtask(),
        Setup::new("postgres", "postgres", servers::postgres).equal_to_model(),
        Setup::new("redis", "redis", servers::redis).equal_to_model(),
    ];
    let further = [
        Setup::new("memory", "", || Some(Deployment::local("mem:"))),
        Setup::new("mariadb", "mariadb", servers::mysql).equal_to_model(),
        Setup::new("etcd", "etcd", servers::etcd).equal_to_model(),
        Setup::new("althing", "soak", || Some(servers::althing("raft"))).equal_to_model(),
        Setup::new("nats", "nats", servers::nats),
        Setup::new("rabbitmq", "rabbitmq", servers::rabbitmq),
        Setup::new("kafka", "kafka", servers::kafka),
    ];
    let clusters = [
        Setup::new("etcd_3_7", "etcd-3.7, soak", servers::etcd_3_7),
        Setup::new("etcd_proxy", "etcd-3.7, soak", servers::etcd_proxy),
        Setup::new("nats_cluster", "nats-current, soak", servers::nats_current_cluster),
        Setup::new("nats_2_10_cluster", "nats, soak", servers::nats_cluster),
        Setup::new("rabbitmq_cluster", "rabbitmq, soak", servers::rabbitmq_cluster),
        Setup::new("kafka_cluster", "kafka, soak", servers::kafka_cluster),
    ];
    let others = servers::variants().chain(clusters).chain(Setup::given());
    let engines = with_all_jobs.into_iter().chain(further.map(Setup::with_jobs_in_soak));
    let setups = engines.map(Setup::documented).chain(others);
    let results = setups.map(|setup| queue::run_on(&setup));
    #[cfg(feature = "servers")]
    let results = results.chain([brokers::run()]);
    suite::exit_code(results.chain([outbox::run()]))
}
