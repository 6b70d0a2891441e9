//! The self-signed certificates of `--auto-tls` and `--peer-auto-tls`.

use std::error::Error;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use althing_node::TlsFiles;
use rcgen::{CertificateParams, KeyPair};
use time::{Duration, OffsetDateTime};

use super::convert::Server;
use super::values::Values;
use crate::failure::{Failure, Kind};
use crate::server::create_private_folder;

/// A start replaces a certificate that has less time left.
const RENEWAL_MARGIN: Duration = Duration::days(30);

/// Returns the places where etcd keeps the certificate and the key.
pub(super) fn paths(data: &Path, side: &str) -> [PathBuf; 2] {
    ["cert.pem", "key.pem"].map(|it| data.join("fixtures").join(side).join(it))
}

fn validity(values: &Values) -> Result<Duration, Failure> {
    let parse = |text: &str| {
        let years = text.parse().ok().filter(|it| (1..=1000).contains(it));
        years.ok_or_else(|| "expected 1 to 1000 years".to_owned())
    };
    Ok(Duration::days(365 * values.parse("self-signed-cert-validity", parse)?.unwrap_or(1)))
}

/// Keeps a usable certificate, because clients may have been told to trust it.
pub(super) fn generate(values: &Values, server: &Server) -> Result<(), Failure> {
    for files in &server.generated {
        let validity = validity(values)?;
        let written = files.certificate.metadata().and_then(|it| it.modified());
        let is_old =
            written.is_ok_and(|it| it.elapsed().is_ok_and(|age| validity - RENEWAL_MARGIN < age));
        let own = TlsFiles { authorities: None, revoked: None, ..files.clone() };
        if is_old || own.check().is_err() {
            write(files, hosts(server), validity).map_err(|error| {
                Failure::new(Kind::Other, format!("cannot create {}", files.certificate.display()))
                    .cause(error)
                    .hint("check the free space and the owner of the data folder")
            })?;
        }
    }
    Ok(())
}

fn hosts(server: &Server) -> Vec<String> {
    let node = &server.launch.node;
    let urls = node.advertise_client.iter().chain([&node.advertise_peer]);
    let hosts = urls.filter_map(|url| {
        Some(url.rsplit('/').next()?.rsplit_once(':')?.0.trim_matches(['[', ']']))
    });
    hosts.chain(["localhost", "127.0.0.1", "::1"]).map(str::to_owned).collect()
}

fn write(files: &TlsFiles, hosts: Vec<String>, validity: Duration) -> Result<(), Box<dyn Error>> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(hosts)?;
    params.not_after = OffsetDateTime::now_utc() + validity;
    let certificate = params.self_signed(&key)?;
    files.key.parent().map(create_private_folder).transpose()?;
    let mut options = std::fs::File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(&files.key)?.write_all(key.serialize_pem().as_bytes())?;
    Ok(std::fs::write(&files.certificate, certificate.pem())?)
}
