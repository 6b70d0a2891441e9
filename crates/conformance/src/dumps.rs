//! Saves what a server stores into one file, and starts another server from that file.
//!
//! A database is saved as SQL, and any other server as an archive of its data folder.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use althing_testbed::{clean_command, need};
use rustix::process::Signal;

use crate::{Deployment, TEST_TIMEOUT, servers};

/// The names of the servers.
pub const SERVERS: [&str; 7] =
    ["postgres", "mariadb", "redis", "zookeeper", "nats", "rabbitmq", "kafka"];

/// Starts an empty server. Does not wait until it is ready.
pub fn start(server: &str) -> Deployment {
    let started = match server {
        "postgres" => servers::postgres_with(&["max_prepared_transactions=20"]),
        "mariadb" => servers::mysql(),
        "redis" => servers::redis(),
        "zookeeper" => servers::zookeeper_with(1, "preAllocSize=64"),
        "nats" => servers::nats(),
        "rabbitmq" => servers::rabbitmq(),
        "kafka" => servers::kafka(),
        other => panic!("{other} is not in SERVERS"),
    };
    started.expect("the server is installed")
}

/// Stops the server, and writes its data into `folder`.
pub fn save(server: &str, mut deployment: Deployment, folder: &Path) {
    let Some(data) = data_folder(server, &deployment) else {
        let sql = folder.join(format!("{server}.sql"));
        run(sql_dumper(server, &deployment).stdout(File::create(&sql).expect("a new file")));
        return run(clean_command("gzip").arg("-9nf").arg(sql));
    };

    let process = deployment.nodes()[0].process_mut();
    process.signal(Signal::TERM);
    process.wait().expect("it stops");
    let archive = folder.join(format!("{server}.tar.gz"));
    run(clean_command("tar")
        .args(["--numeric-owner", "-czf"])
        .arg(archive)
        .arg("-C")
        .arg(data)
        .arg("."));
}

/// Starts a server with the data that [`save`] has written into `folder`.
pub fn load(server: &str, folder: &Path) -> Deployment {
    let mut deployment = start(server);
    let Some(data) = data_folder(server, &deployment) else {
        run_sql(server, &deployment, &unzip(&folder.join(format!("{server}.sql.gz"))));
        return deployment;
    };

    deployment.nodes()[0].kill();
    let _ = fs::remove_dir_all(&data);
    extract(&folder.join(format!("{server}.tar.gz")), &data);
    deployment.nodes()[0].start();
    deployment
}

/// Runs a script as the administrator of a database, once that has started.
pub fn run_sql(server: &str, deployment: &Deployment, script: &[u8]) {
    let client = || {
        let mut client = sql_tool(server, deployment, "psql", "mariadb");
        client.args((server == "postgres").then_some("--set=ON_ERROR_STOP=1"));
        client
    };
    let start = Instant::now();
    while !client().output().expect("the client starts").status.success() {
        assert!(start.elapsed() < TEST_TIMEOUT, "{server} does not start");
        std::thread::sleep(Duration::from_millis(50));
    }

    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    fs::write(&file, script).expect("it is writable");
    run(client().stdin(file.reopen().expect("it exists")));
}

/// Returns the content of a `.gz` file.
pub fn unzip(file: &Path) -> Vec<u8> {
    let output = clean_command("gzip").arg("-dc").arg(file).output().expect("gzip runs");
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

/// Creates `folder` with the files of a `.tar.gz` file.
pub fn extract(archive: &Path, folder: &Path) {
    fs::create_dir_all(folder).expect("it is writable");
    run(clean_command("tar").args(["--no-same-owner", "-xzf"]).arg(archive).arg("-C").arg(folder));
}

/// Returns `None` for a database.
fn data_folder(server: &str, deployment: &Deployment) -> Option<PathBuf> {
    let path = match server {
        "redis" => format!("{}/appendonlydir", port_of(deployment)),
        "zookeeper" => "n1/version-2".to_owned(),
        "nats" => "jetstream".to_owned(),
        "rabbitmq" => "rabbitmq0/data".to_owned(),
        "kafka" => "n0".to_owned(),
        _ => return None,
    };
    Some(deployment.folder().join(path))
}

fn sql_dumper(server: &str, deployment: &Deployment) -> Command {
    let mut dumper = sql_tool(server, deployment, "pg_dump", "mariadb-dump");
    match server {
        "postgres" => dumper.args(["--no-owner", "--restrict-key=althing"]),
        _ => dumper.args(["--routines", "--hex-blob", "--skip-comments"]),
    };
    dumper
}

fn sql_tool(server: &str, deployment: &Deployment, of_postgres: &str, of_mariadb: &str) -> Command {
    if server == "postgres" {
        let mut tool = clean_command(need(server).path(of_postgres));
        tool.env("PSQLRC", "/dev/null").args(["--dbname", &deployment.url()]);
        return tool;
    }
    let mut tool = clean_command(need(server).path(of_mariadb));
    tool.args(["--no-defaults", "--host=127.0.0.1", "--port", &port_of(deployment)]);
    tool.args(["--user=root", "app"]);
    tool
}

fn port_of(deployment: &Deployment) -> String {
    deployment.addresses()[0].rsplit_once(':').expect("an address").1.to_owned()
}

fn run(command: &mut Command) {
    let output = command.output().expect("the program starts");
    assert!(output.status.success(), "{output:?}");
}
