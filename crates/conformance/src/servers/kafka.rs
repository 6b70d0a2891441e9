//! Starts Apache Kafka from the jars of Maven Central.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::runner::runtime;
use crate::servers::nats::create_queue;
use crate::servers::{certificate, need};
use crate::{Deployment, Node, free_port};

const CLUSTER_ID: &str = "althing-conformance-0A";

/// Starts one broker, which is also the controller. Returns `None` if Kafka is not installed.
pub fn kafka() -> Option<Deployment> {
    Some(Java::find()?.start(1, "", &[]))
}

/// Like [`kafka`], with three brokers of which two must have each record.
pub fn kafka_cluster() -> Option<Deployment> {
    let deployment = Java::find()?.start(3, "", &[]);
    // A topic cannot have three replicas until all brokers have registered.
    let is_ready = |_| runtime().block_on(create_queue(&deployment.url())).is_ok();
    assert!((0..4).any(is_ready), "the Kafka cluster does not start");
    Some(deployment)
}

/// One broker with a second listener, which needs TLS and SCRAM. Its users `reader` and `writer`
/// have the password `secret`, and no rights at first.
#[derive(Debug)]
pub struct SecuredKafka {
    /// Its URL names the first listener, where anybody may do anything.
    pub deployment: Deployment,
    port: u16,
    certificates: TempDir,
    java: Java,
}

impl SecuredKafka {
    /// Does not wait until it is ready. Returns `None` if Kafka or OpenSSL is not installed.
    pub fn start() -> Option<Self> {
        let java = Java::find()?;
        let certificates = certificate()?;
        let port = free_port();
        let read = |name| fs::read(certificates.path().join(name)).expect("a file");
        let store = certificates.path().join("store.pem");
        fs::write(&store, [read("key.pem"), read("certificate.pem")].concat()).expect("a file");
        let more = format!(
            ",SASL_SSL://127.0.0.1:{port}\nssl.keystore.type=PEM\nssl.keystore.location={}\n\
             listener.security.protocol.map=\
             CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL\n\
             sasl.enabled.mechanisms=SCRAM-SHA-512\n\
             listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=\
             org.apache.kafka.common.security.scram.ScramLoginModule required;\n\
             authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
             super.users=User:ANONYMOUS",
            store.display()
        );
        let users = ["reader", "writer"]
            .map(|name| format!("--add-scram=SCRAM-SHA-512=[name={name},password=secret]"));
        Some(Self { deployment: java.start(1, &more, &users), port, certificates, java })
    }

    /// Returns the URL of the second listener, with options. `login` is `USER:PASSWORD`.
    pub fn url(&self, login: &str) -> String {
        let port = self.port;
        let ca = self.certificates.path().join("certificate.pem");
        let options = "security.protocol=sasl_ssl&sasl.mechanism=SCRAM-SHA-512";
        format!("kafka://{login}@127.0.0.1:{port}?{options}&ssl.ca.location={}", ca.display())
    }

    /// Allows `user` one `operation` on `topic`. The broker learns of that a moment later.
    pub fn allow(&self, user: &str, operation: &str, topic: &str) {
        let mut command = self.java.command("org.apache.kafka.tools.AclCommand");
        command.args(["--bootstrap-server", &self.deployment.addresses()[0], "--add"]);
        command.args(["--allow-principal", &format!("User:{user}")]);
        run(command.args(["--operation", operation, "--topic", topic]));
    }
}

#[derive(Debug)]
struct Java {
    program: PathBuf,
    jars: PathBuf,
}

impl Java {
    fn find() -> Option<Self> {
        let jars = need("kafka").find_folder()?;
        Some(Self { program: need("java").find("java")?, jars })
    }

    fn command(&self, class: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]);
        command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
        command.arg("-cp").arg(self.jars.join("*")).arg(class);
        command
    }

    /// `more` continues the last line of the settings, which lists the listeners.
    fn start(&self, count: usize, more: &str, format_options: &[String]) -> Deployment {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let ports: Vec<[u16; 2]> = (0..count).map(|_| [free_port(), free_port()]).collect();
        let nodes = (0..count).map(|id| {
            let name = format!("n{id}");
            let address = format!("127.0.0.1:{}", ports[id][0]);
            let file = folder.path().join(format!("{name}.properties"));
            let settings = settings(id, &ports, &folder.path().join(&name));
            fs::write(&file, settings + more).expect("a file");
            let mut format = self.command("kafka.tools.StorageTool");
            run(format.args(["format", "-t", CLUSTER_ID, "-c"]).arg(&file).args(format_options));
            let mut server = self.command("kafka.Kafka");
            server.arg(file);
            Node::new(folder.path(), &name, address, server)
        });
        let nodes = nodes.collect();
        Deployment::start(folder, nodes, |addresses| format!("kafka://{}", addresses.join(",")))
    }
}

fn run(tool: &mut Command) {
    let output = tool.output().expect("Java starts");
    assert!(output.status.success(), "{output:?}");
}

/// `ports` has those of each node's broker and controller.
fn settings(id: usize, ports: &[[u16; 2]], data: &Path) -> String {
    let voters = ports.iter().enumerate().map(|(id, it)| format!("{id}@127.0.0.1:{}", it[1]));
    let voters = voters.collect::<Vec<_>>().join(",");
    let [broker, controller] = ports[id];
    let data = data.display();
    let replicas = ports.len();
    let majority = ports.len() / 2 + 1;
    format!(
        "node.id={id}\nprocess.roles=broker,controller\nlog.dirs={data}\n\
         controller.listener.names=CONTROLLER\ncontroller.quorum.voters={voters}\n\
         default.replication.factor={replicas}\nmin.insync.replicas={majority}\n\
         offsets.topic.replication.factor={replicas}\noffsets.topic.num.partitions=1\n\
         group.initial.rebalance.delay.ms=0\nlog.cleaner.dedupe.buffer.size=2097152\n\
         broker.heartbeat.interval.ms=500\nbroker.session.timeout.ms=6000\n\
         listeners=PLAINTEXT://127.0.0.1:{broker},CONTROLLER://127.0.0.1:{controller}"
    )
}
