//! Reads the certificate and key files that a URL names.

use althing_text::pem::{self, CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use crate::{Error, ErrorKind};

/// What a file must hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Section {
    /// One certificate or several.
    Certificate,
    /// A private key.
    Key,
    /// A certificate revocation list.
    RevocationList,
}

/// Reads the file of a URL option. No error quotes its content.
pub fn read(path: &str, option: &str, section: Section) -> Result<String, Error> {
    if path.contains("-----BEGIN") {
        let message = format!("the option `{option}` holds PEM text instead of a file name");
        return Err(Error::new(ErrorKind::Input, message).with_hint("save the text in a file"));
    }
    let invalid = |fault: &str| {
        Error::new(ErrorKind::Input, format!("the file {path} of the option `{option}` {fault}"))
    };
    let file = std::fs::read(path).map_err(|error| {
        // A value that names no file can be the key itself in base64.
        let unnamed =
            || Error::new(ErrorKind::Input, format!("the `{option}` file cannot be read"));
        if section == Section::Key { unnamed() } else { invalid("cannot be read") }
            .with_source(error)
    })?;

    let (name, fault) = match section {
        Section::Certificate => ("certificate", pem::sections::<CertificateDer<'_>>(&file).err()),
        Section::Key => ("private key", pem::sections::<PrivateKeyDer<'_>>(&file).err()),
        Section::RevocationList => {
            ("revocation list", pem::sections::<CertificateRevocationListDer<'_>>(&file).err())
        }
    };
    match fault {
        Some(fault) => Err(invalid(&format!("has no {name} in PEM: {fault}"))),
        None => Ok(pem::text(&file)),
    }
}
