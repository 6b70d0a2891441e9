use std::path::{Path, PathBuf};

use althing_node::TlsFiles;

use crate::certificate::{Authority, OWN_HOSTS, Pair, Subject};
use crate::failure::Failure;
use crate::output::shell_word;

/// What the cluster and its clients show each other.
pub(super) struct Certificates {
    /// Whom to trust.
    pub(super) authority: PathBuf,
    /// For every node, towards clients and other nodes.
    pub(super) node: TlsFiles,
    /// For every client.
    pub(super) client: Pair,
}

impl Certificates {
    /// Made in a folder within `folder`, by the authority that an earlier run left there if any.
    /// Certificates are made anew each time, so that none is too old.
    pub(super) fn make(folder: &Path) -> Result<Self, Failure> {
        const DAYS: i64 = 365;
        // What is printed of it may be used from another folder.
        let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
        let folder = folder.join("certificates");
        let authority = match Authority::open(&folder) {
            Ok(authority) => authority,
            Err(_) => Authority::make(&folder, 10 * DAYS)?,
        };
        let hosts = OWN_HOSTS.map(str::to_owned);
        let node = authority.issue(&Subject::Node { name: "node", hosts: &hosts }, DAYS, true)?;
        let client = authority.issue(&Subject::Client { name: "client" }, DAYS, true)?;
        let node = TlsFiles {
            certificate: node.certificate,
            key: node.key,
            authorities: Some(authority.certificate()),
            revoked: None,
        };
        Ok(Self { authority: authority.certificate(), node, client })
    }

    /// What a shell needs to be a client.
    pub(super) fn exports(&self) -> String {
        let (authority, certificate) = (quoted(&self.authority), quoted(&self.client.certificate));
        let key = quoted(&self.client.key);
        let lines = ["ETCDCTL", "ALTHING"].map(|prefix| {
            format!(
                "export {prefix}_CACERT={authority} \\\n    \
                 {prefix}_CERT={certificate} \\\n    {prefix}_KEY={key}\n"
            )
        });
        lines.concat()
    }
}

/// As a shell reads it as one word.
fn quoted(path: &Path) -> String {
    shell_word(&path.to_string_lossy())
}
