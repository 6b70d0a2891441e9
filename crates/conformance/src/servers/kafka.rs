//! Starts Apache Kafka from the jars of Maven Central.

use std::path::Path;
use std::process::Command;

use crate::runner::runtime;
use crate::servers::nats::create_queue;
use crate::servers::{suite_name, tool};
use crate::{Deployment, Node, free_port};

const CLUSTER_ID: &str = "althing-conformance-0A";

/// Starts one broker, which is also the controller. Returns `None` if Kafka is not installed.
pub fn kafka() -> Option<Deployment> {
    start(1)
}

/// Like [`kafka`], with three brokers of which two must have each record.
pub fn kafka_cluster() -> Option<Deployment> {
    let deployment = start(3)?;
    // A topic cannot have three replicas until all brokers have registered.
    let is_ready = |_| runtime().block_on(create_queue(&deployment.url())).is_ok();
    assert!((0..4).any(is_ready), "the Kafka cluster does not start");
    Some(deployment)
}

/// The former name of [`kafka`].
#[deprecated(note = "use `kafka`, which starts Apache Kafka")]
pub fn kafka_mock() -> Option<Deployment> {
    kafka()
}

/// The former name of [`kafka`].
#[deprecated(note = "use `kafka`, which starts Apache Kafka")]
pub fn kafka_tansu() -> Option<Deployment> {
    kafka()
}

fn start(count: usize) -> Option<Deployment> {
    let jars = althing_testbed::kafka(&suite_name())?;
    let java = tool("java", "default-jre-headless")?;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let command = |class: &str| {
        let mut command = Command::new(&java);
        command.args(["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]);
        command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
        command.arg("-cp").arg(jars.join("*")).arg(class);
        command
    };
    let ports: Vec<[u16; 2]> = (0..count).map(|_| [free_port(), free_port()]).collect();
    let nodes = (0..count).map(|id| {
        let (name, address) = (format!("n{id}"), format!("127.0.0.1:{}", ports[id][0]));
        let file = folder.path().join(format!("{name}.properties"));
        std::fs::write(&file, settings(id, &ports, &folder.path().join(&name))).expect("a file");
        let mut format = command("kafka.tools.StorageTool");
        let made = format.args(["format", "-t", CLUSTER_ID, "-c"]).arg(&file).output();
        let made = made.expect("Java starts");
        assert!(made.status.success(), "{made:?}");
        let mut server = command("kafka.Kafka");
        server.arg(file);
        Node::new(folder.path(), &name, address, server)
    });
    let nodes = nodes.collect();
    Some(Deployment::start(folder, nodes, |addresses| format!("kafka://{}", addresses.join(","))))
}

/// `ports` has those of each node's broker and controller.
fn settings(id: usize, ports: &[[u16; 2]], data: &Path) -> String {
    let voters = ports.iter().enumerate().map(|(id, it)| format!("{id}@127.0.0.1:{}", it[1]));
    let (voters, [broker, controller]) = (voters.collect::<Vec<_>>().join(","), ports[id]);
    let (data, replicas, majority) = (data.display(), ports.len(), ports.len() / 2 + 1);
    format!(
        "node.id={id}\nprocess.roles=broker,controller\nlog.dirs={data}\n\
         listeners=PLAINTEXT://127.0.0.1:{broker},CONTROLLER://127.0.0.1:{controller}\n\
         controller.listener.names=CONTROLLER\ncontroller.quorum.voters={voters}\n\
         default.replication.factor={replicas}\nmin.insync.replicas={majority}\n\
         offsets.topic.replication.factor={replicas}\noffsets.topic.num.partitions=1\n\
         group.initial.rebalance.delay.ms=0\nlog.cleaner.dedupe.buffer.size=2097152\n\
         broker.heartbeat.interval.ms=500\nbroker.session.timeout.ms=6000\n"
    )
}
