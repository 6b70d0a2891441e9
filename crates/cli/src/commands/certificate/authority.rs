//! A certificate authority (CA) stored in a folder, and the certificates it issues.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use althing_text::pem;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

use crate::failure::{Failure, Kind};
use crate::input;

/// Certificates are backdated by this much to tolerate clock skew.
const BACKDATE: Duration = Duration::hours(1);

/// A certificate authority, stored as `ca.crt` and `ca.key` in a folder.
pub(crate) struct Authority {
    folder: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

/// The paths of a certificate and its private key.
pub(crate) struct CertificateFiles {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

/// The node or client that a certificate identifies.
pub(crate) enum Subject<'a> {
    /// A node, whose certificate is valid for both server and client authentication.
    Node {
        /// The common name, also used for the file names.
        name: &'a str,
        /// DNS names and IP addresses.
        hosts: &'a [String],
    },
    /// A client, whose certificate is valid for client authentication only.
    Client {
        /// The common name, also used for the file names.
        name: &'a str,
    },
}

impl Authority {
    /// Creates a CA in `folder`, and the folder if needed. Fails if the folder already has a CA.
    pub(crate) fn create(folder: &Path, days: i64) -> Result<Self, Failure> {
        std::fs::create_dir_all(folder).map_err(|error| file_error("create", folder, &error))?;
        let key = KeyPair::generate().map_err(creation_error)?;
        let mut params = CertificateParams::default();
        // The name must be unique: TLS finds an issuer by name, and would report a bad signature if
        // two CAs shared one.
        let id = u32::from_be_bytes(*params.key_identifier(&key).first_chunk().unwrap_or(&[0; 4]));
        params.distinguished_name.push(DnType::CommonName, format!("Althing authority {id:08x}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        set_validity(&mut params, days);
        let certificate = params.self_signed(&key).map_err(creation_error)?;
        let files = file_paths(folder, "ca");
        write_files(&files, &certificate.pem(), &key.serialize_pem(), false)?;
        Ok(Self { folder: folder.to_owned(), issuer: Issuer::new(params, key) })
    }

    /// Loads the CA from `folder`.
    pub(crate) fn open(folder: &Path) -> Result<Self, Failure> {
        let files = file_paths(folder, "ca");
        let hint = "create a certificate authority with `althing server certificate authority`";
        let read = |path: &Path| {
            input::read_pem(path).map_err(|error| file_error("read", path, &error).hint(hint))
        };
        let key = read(&files.key)?;
        let key: pem::PrivateKeyDer<'_> = pem::first_section(key.as_bytes())
            .map_err(|error| file_error("use", &files.key, &error))?;
        let key = KeyPair::try_from(&key).map_err(|error| file_error("use", &files.key, &error))?;
        let issuer = Issuer::from_ca_cert_pem(&read(&files.certificate)?, key)
            .map_err(|error| file_error("use", &files.certificate, &error))?;
        Ok(Self { folder: folder.to_owned(), issuer })
    }

    /// Returns the path of the CA certificate.
    pub(crate) fn certificate(&self) -> PathBuf {
        file_paths(&self.folder, "ca").certificate
    }

    /// Issues a certificate with a new key for `subject`.
    pub(crate) fn issue(
        &self,
        subject: &Subject<'_>,
        days: i64,
        may_replace: bool,
    ) -> Result<CertificateFiles, Failure> {
        let (name, hosts, usages) = match subject {
            // A node is also a TLS client when it connects to its peers.
            Subject::Node { name, hosts } => (
                name,
                *hosts,
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            ),
            Subject::Client { name } => (name, &[][..], vec![ExtendedKeyUsagePurpose::ClientAuth]),
        };
        let mut params = CertificateParams::new(hosts).map_err(|error| {
            Failure::usage("cannot create a certificate for these hosts").cause(error)
        })?;
        params.distinguished_name.push(DnType::CommonName, *name);
        params.extended_key_usages = usages;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, days);
        let key = KeyPair::generate().map_err(creation_error)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(creation_error)?;
        let files = file_paths(&self.folder, name);
        write_files(&files, &certificate.pem(), &key.serialize_pem(), may_replace)?;
        Ok(files)
    }
}

fn set_validity(params: &mut CertificateParams, days: i64) {
    let now = OffsetDateTime::from(SystemTime::now());
    params.not_before = now - BACKDATE;
    params.not_after = now + Duration::days(days);
}

fn file_paths(folder: &Path, name: &str) -> CertificateFiles {
    CertificateFiles {
        certificate: folder.join(format!("{name}.crt")),
        key: folder.join(format!("{name}.key")),
    }
}

/// Writes both files, the key with mode 0600. Fails if one exists, unless `may_replace` is set.
fn write_files(
    files: &CertificateFiles,
    certificate: &str,
    key: &str,
    may_replace: bool,
) -> Result<(), Failure> {
    for path in [&files.key, &files.certificate] {
        if path.exists() && !may_replace {
            return Err(Failure::usage(format!("{} already exists", path.display())).hint(
                "choose another --folder, or use --replace for a node or client certificate",
            ));
        }
    }
    for (path, text, mode) in [(&files.key, key, 0o600), (&files.certificate, certificate, 0o644)] {
        althing_os::files::replace(path, text.as_bytes(), mode)
            .map_err(|error| file_error("write", path, &error))?;
    }
    Ok(())
}

fn file_error(what: &str, path: &Path, error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Kind::Other, format!("cannot {what} {}", path.display())).cause(error)
}

fn creation_error(error: rcgen::Error) -> Failure {
    Failure::new(Kind::Other, "cannot create the certificate").cause(error)
}
