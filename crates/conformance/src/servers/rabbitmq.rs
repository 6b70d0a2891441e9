//! Starts RabbitMQ 4 from conda-forge's package.

use std::fs;
use std::path::Path;
use std::process::Command;

use althing_testbed::Process;

use crate::servers::suite_name;
use crate::{Deployment, Node, free_port};

/// The broker would take every message back after a second, unless the engine prevents that.
const SETTINGS: &str = "-rabbit consumer_timeout 1000 -rabbit channel_tick_interval 500";

/// Starts one node. Returns `None` if RabbitMQ is not installed.
pub fn rabbitmq() -> Option<Deployment> {
    let program = althing_testbed::rabbitmq(&suite_name(), "rabbitmq-server")?;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (path, port) = (folder.path(), free_port());
    let settings = format!("listeners.tcp.1 = 127.0.0.1:{port}\n");
    fs::write(path.join("rabbitmq.conf"), settings).expect("a file");
    fs::write(path.join("plugins"), "[].").expect("a file");
    // The broker would start Erlang's port mapper as a daemon, which outlives it.
    let mapper_port = free_port().to_string();
    let mut mapper = Command::new(althing_testbed::rabbitmq(&suite_name(), "epmd")?);
    let mapper = Process::spawn(mapper.args(["-address", "127.0.0.1", "-port", &mapper_port]));
    let mut command = command(&program, path);
    command.env("ERL_EPMD_ADDRESS", "127.0.0.1").env("ERL_EPMD_PORT", mapper_port);
    let node = Node::new(path, "rabbitmq", format!("127.0.0.1:{port}"), command);
    Some(
        Deployment::start(folder, vec![node], |it| format!("amqp://{}", it[0])).with_helper(mapper),
    )
}

fn command(program: &Path, folder: &Path) -> Command {
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let erlang = program.parent().map(Path::to_owned);
    let path = erlang.into_iter().chain(std::env::split_paths(&inherited));
    let arguments = format!("-noinput +sbwt none +sbwtdcpu none +sbwtdio none {SETTINGS}");
    let mut command = Command::new(program);
    command
        .env("PATH", std::env::join_paths(path).expect("valid folders"))
        .env("HOME", folder)
        // The script then replaces itself with the broker, so that a signal reaches the broker.
        .env("RABBITMQ_ALLOW_INPUT", "1")
        .env("RABBITMQ_NODENAME", "rabbit@localhost")
        .env("RABBITMQ_DIST_PORT", free_port().to_string())
        .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", arguments)
        // This also reaches the short-lived node that the broker starts.
        .env("ERL_AFLAGS", "-kernel inet_dist_use_interface {127,0,0,1}")
        .env("ERL_CRASH_DUMP_SECONDS", "0")
        .env("RABBITMQ_LOGS", "-")
        .env("RABBITMQ_CONF_ENV_FILE", folder.join("none"))
        .env("RABBITMQ_CONFIG_FILE", folder.join("rabbitmq.conf"))
        .env("RABBITMQ_ENABLED_PLUGINS_FILE", folder.join("plugins"))
        .env("RABBITMQ_MNESIA_BASE", folder.join("data"))
        .env("RABBITMQ_LOG_BASE", folder.join("log"));
    command
}
