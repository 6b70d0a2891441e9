//! Creates a folder for an SQLite file.

use crate::Deployment;

/// Returns a deployment without servers, whose file does not exist yet.
pub fn sqlite() -> Option<Deployment> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let url = format!("sqlite:{}", folder.path().join("althing.db").display());
    Some(Deployment::start(folder, Vec::new(), move |_| url.clone()))
}
