//! `althing server etcd`: runs a node from etcd's flags, `ETCD_*` variables or config file.
//!
//! [`table`] lists every flag and its effect. [`values`] and [`config_file`] read them, and
//! [`convert`] and [`cluster`] turn them into the settings of a node.

mod auto_tls;
mod check;
mod cluster;
mod config_file;
mod convert;
mod log;
mod network;
mod recovery;
mod security;
mod table;
#[cfg(test)]
mod tests;
mod tls;
mod url;
mod values;
mod yaml;

use std::ffi::OsString;
use std::path::Path;

use althing_node::client::ETCD_VERSION;
use clap::Args;

use self::convert::Purpose;
use self::values::{Request, Values};
use crate::failure::Failure;
use crate::logging::with_logging;
use crate::outcome::Outcome;
use crate::output::{print, printable};
use crate::server;

/// Arguments of `althing server etcd`.
#[derive(Args, Debug)]
#[command(after_help = "\
The program does the same if it is started under the name `etcd`. `althing server etcd --help`
lists the effect of each flag. With --check, it only names what would stop the node, also while etcd
runs.

Example:
  althing server etcd --name n1 --data-dir /var/lib/etcd")]
pub(crate) struct EtcdArguments {
    /// Flags of etcd 3.4 to 3.7
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) flags: Vec<OsString>,
}

/// Returns the flags if this process was started as `etcd` or `althing server etcd`. They bypass
/// clap, which would interpret some of them.
pub(crate) fn flags_of_this_process() -> Option<Vec<OsString>> {
    let mut words = std::env::args_os();
    let is_etcd = Path::new(&words.next()?).file_name()? == "etcd"
        || words.find(|word| word != "server")? == "etcd";
    is_etcd.then(|| words.collect())
}

/// Runs the node, checks its settings, or prints the help or the version.
pub(crate) async fn run(flags: Vec<OsString>) -> Result<Outcome, Failure> {
    let values = match Values::read(flags, std::env::vars_os())? {
        Request::Help => return print(table::help().as_bytes()).map(|()| Outcome::Done),
        Request::Version => return print(version().as_bytes()).map(|()| Outcome::Done),
        Request::Serve(values) if values.is_check => return check::run(&values),
        Request::Serve(values) => values,
    };
    log::format(&values).apply();
    with_logging(log::level(&values)?, None, serve(&values)).await
}

async fn serve(values: &Values) -> Result<Outcome, Failure> {
    recovery::prepare(values).await?;
    recovery::move_into_member(values)?;
    let server = convert::server(values, Purpose::Serve)?;
    for warning in &server.warnings {
        tracing::warn!("{}", printable(warning.as_bytes()));
    }
    auto_tls::generate(values, &server)?;
    server::serve(server.launch).await.map_err(with_etcd_flag_names)
}

/// Returns etcd's four lines. Installers read the version from the first.
fn version() -> String {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: Not provided (Althing {})\nGo Version: none\n\
         Go OS/Arch: {}/{architecture}\n",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
    )
}

/// Replaces the flags of `althing server serve` in a hint with etcd's.
fn with_etcd_flag_names(failure: Failure) -> Failure {
    const NAMES: [(&str, &str); 9] = [
        (" instead of --initial-cluster", ""),
        ("--join", "--initial-cluster-state existing"),
        ("--data", "--data-dir"),
        ("--listen-client", "--listen-client-urls"),
        ("--listen-peer", "--listen-peer-urls"),
        ("--listen-metrics", "--listen-metrics-urls"),
        ("--cluster-token", "--initial-cluster-token"),
        ("--consensus", "ALTHING_CONSENSUS"),
        ("althing server serve --help", "althing server etcd --help"),
    ];
    let rename = |hint| NAMES.iter().fold(hint, |hint: String, (from, to)| hint.replace(from, to));
    Failure { hint: failure.hint.map(rename), ..failure }
}
