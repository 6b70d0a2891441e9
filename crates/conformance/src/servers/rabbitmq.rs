//! Starts RabbitMQ 4 from conda-forge's package.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use althing::Althing;
use althing_testbed::Process;

use crate::runner::runtime;
use crate::servers::need;
use crate::{Deployment, Node, TEST_TIMEOUT, free_port};

/// The broker would take every message back after a second, unless the engine prevents that.
const SETTINGS: &str = "-rabbit consumer_timeout 1000 -rabbit channel_tick_interval 500";

/// Starts one node. Returns `None` if RabbitMQ is not installed.
pub fn rabbitmq() -> Option<Deployment> {
    start(1).map(|(deployment, _)| deployment)
}

/// Like [`rabbitmq`], with three nodes.
pub fn rabbitmq_cluster() -> Option<Deployment> {
    let deployment = start(3)?.0;
    // A queue that is declared earlier has no replica on a later node.
    for address in deployment.addresses().chunks(1) {
        let url = deployment.url_through(address);
        let start = Instant::now();
        while let Err(error) = runtime().block_on(Althing::connect(&url)) {
            assert!(start.elapsed() < 4 * TEST_TIMEOUT, "{error:?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
    Some(deployment.with_url(|addresses| format!("amqp://{}", addresses.join(","))))
}

/// Nodes that a test can configure and cut off.
#[derive(Debug)]
pub struct RabbitMqCluster {
    /// The nodes. Its URL names the first.
    pub deployment: Deployment,
    erlang: Erlang,
}

impl RabbitMqCluster {
    /// Starts three nodes, and does not wait until they are ready. Returns `None` if RabbitMQ is
    /// not installed.
    pub fn start() -> Option<Self> {
        start(3).map(|(deployment, erlang)| Self { deployment, erlang })
    }

    /// Like [`Self::start`], with one node.
    pub fn start_one() -> Option<Self> {
        start(1).map(|(deployment, erlang)| Self { deployment, erlang })
    }

    /// Runs `rabbitmqctl` on the node with this `index`.
    pub fn control(&self, index: usize, arguments: &[&str]) {
        let mut command = self.erlang.command("rabbitmqctl");
        let output = command.args(["--node", &node_name(index)]).args(arguments).output();
        let output = output.expect("rabbitmqctl starts");
        assert!(output.status.success(), "{output:?}");
    }

    /// Disconnects the node with this `index` from the others, for `seconds`. Its clients still
    /// reach it.
    pub fn cut_off(&self, index: usize, seconds: u32) {
        // With another cookie, the nodes refuse each other.
        let script = format!(
            "Peers = nodes(), Cookie = erlang:get_cookie(),
             [begin erlang:set_cookie(N, cut), erlang:disconnect_node(N) end || N <- Peers],
             spawn(fun() -> timer:sleep({seconds} * 1000),
                 [begin erlang:set_cookie(N, Cookie), net_adm:ping(N) end || N <- Peers] end),
             2 = length(Peers)."
        );
        self.control(index, &["eval", &script]);
    }
}

/// What the nodes of one cluster and their tools share.
#[derive(Debug)]
struct Erlang {
    programs: PathBuf,
    home: PathBuf,
    mapper_port: String,
}

fn start(count: usize) -> Option<(Deployment, Erlang)> {
    let program = need("rabbitmq").find("rabbitmq-server")?;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let home = folder.path().to_owned();
    let mapper_port = free_port().to_string();
    fs::write(home.join("plugins"), "[].").expect("a file");
    // Nodes that start together would each write a cookie of their own.
    let cookie = home.join(".erlang.cookie");
    fs::write(&cookie, format!("{:032x}", rand::random::<u128>())).expect("a file");
    fs::set_permissions(cookie, fs::Permissions::from_mode(0o400)).expect("its own file");
    // The broker would start Erlang's port mapper as a daemon, which outlives it.
    let mut mapper = Command::new(need("rabbitmq").find("epmd")?);
    let mapper = Process::spawn(mapper.args(["-address", "127.0.0.1", "-port", &mapper_port]));
    let erlang = Erlang { programs: program.parent()?.to_owned(), home, mapper_port };
    let nodes = (0..count).map(|index| erlang.node(index, count)).collect();
    let deployment = Deployment::start(folder, nodes, |it| format!("amqp://{}", it[0]));
    Some((deployment.with_helper(mapper), erlang))
}

impl Erlang {
    fn node(&self, index: usize, count: usize) -> Node {
        let name = format!("rabbitmq{index}");
        let address = format!("127.0.0.1:{}", free_port());
        let mut settings = vec![format!("listeners.tcp.1 = {address}\n")];
        settings.extend((0..count).filter(|_| count > 1).map(|peer| {
            format!("cluster_formation.classic_config.nodes.{peer} = {}\n", node_name(peer))
        }));
        let file = self.home.join(format!("{name}.conf"));
        fs::write(&file, settings.concat()).expect("a file");
        let arguments = format!("-noinput +sbwt none +sbwtdcpu none +sbwtdio none {SETTINGS}");
        let mut command = self.command("rabbitmq-server");
        command
            // The script then replaces itself with the broker, so that a signal reaches the broker.
            .env("RABBITMQ_ALLOW_INPUT", "1")
            .env("RABBITMQ_NODENAME", node_name(index))
            .env("RABBITMQ_DIST_PORT", free_port().to_string())
            .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", arguments)
            .env("RABBITMQ_LOGS", "-")
            .env("RABBITMQ_CONFIG_FILE", file)
            .env("RABBITMQ_MNESIA_BASE", self.home.join(&name).join("data"))
            .env("RABBITMQ_LOG_BASE", self.home.join(&name).join("log"));
        Node::new(&self.home, &name, address, command)
    }

    fn command(&self, program: &str) -> Command {
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let path = [self.programs.clone()].into_iter().chain(std::env::split_paths(&inherited));
        let mut command = Command::new(self.programs.join(program));
        command
            .env("PATH", std::env::join_paths(path).expect("valid folders"))
            .env("HOME", &self.home)
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_EPMD_PORT", &self.mapper_port)
            // This also reaches the short-lived node that the broker starts.
            .env("ERL_AFLAGS", "-kernel inet_dist_use_interface {127,0,0,1}")
            .env("ERL_CRASH_DUMP_SECONDS", "0")
            .env("RABBITMQ_CONF_ENV_FILE", self.home.join("none"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", self.home.join("plugins"));
        command
    }
}

fn node_name(index: usize) -> String {
    format!("rabbit{index}@localhost")
}
