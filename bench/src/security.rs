//! TLS and authentication, as a production cluster has them.
//!
//! Clients and peers use TLS with certificates on both sides. The certificate names `root`, so the
//! benchmark's own checks need no token. The measured requests carry the tokens of users with one
//! role.

use std::fs;
use std::sync::Arc;

use althing_etcd_api::{authpb, etcdserverpb as pb};
use anyhow::Result;
use http::HeaderValue;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tokio_rustls::TlsConnector;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity};

/// A CA, and one certificate for all nodes and clients.
#[derive(Debug)]
pub(crate) struct Certificates {
    folder: TempDir,
    pub(crate) for_channels: ClientTlsConfig,
    for_sockets: Arc<ClientConfig>,
}

impl Certificates {
    pub(crate) fn create() -> Result<Self> {
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
        let mut own = CertificateParams::new(["127.0.0.1".into()])?;
        let key = KeyPair::generate()?;
        own.distinguished_name.push(DnType::CommonName, "root");
        let own = own.signed_by(&key, &authority)?;
        let folder = tempfile::tempdir()?;
        for (name, pem) in
            [("ca", authority.pem()), ("cert", own.pem()), ("key", key.serialize_pem())]
        {
            fs::write(folder.path().join(name), pem)?;
        }
        let for_channels = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(authority.pem()))
            .identity(Identity::from_pem(own.pem(), key.serialize_pem()));
        let mut roots = RootCertStore::empty();
        roots.add(authority.der().clone())?;
        let mut config = ClientConfig::builder_with_provider(althing_tls::provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(
                vec![own.der().clone()],
                PrivateKeyDer::Pkcs8(key.serialize_der().into()),
            )?;
        config.alpn_protocols = vec![b"h2".into()];
        Ok(Self { folder, for_channels, for_sockets: config.into() })
    }

    /// Returns `--FLAG=FILE` for the file `ca`, `cert` or `key`.
    pub(crate) fn flag(&self, flag: &str, file: &str) -> String {
        format!("--{flag}={}", self.folder.path().join(file).display())
    }

    pub(crate) fn connector(&self) -> TlsConnector {
        Arc::clone(&self.for_sockets).into()
    }
}

/// Several users share the load, because Althing limits the rate of each.
const USERS: [&str; 4] = ["ann", "bob", "cat", "dan"];

/// Enables authentication, and returns the tokens of users who may read and write the run's keys.
pub(crate) async fn enable_authentication(channel: Channel) -> Result<Vec<HeaderValue>> {
    let password = || "only for this run".to_owned();
    let mut stub = pb::auth_client::AuthClient::new(channel);
    for role in ["root", "app"] {
        stub.role_add(pb::AuthRoleAddRequest { name: role.into() }).await?;
    }
    let perm_type = authpb::permission::Type::Readwrite.into();
    let perm = Some(authpb::Permission { perm_type, key: "A".into(), range_end: "z".into() });
    stub.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: "app".into(), perm })
        .await?;
    for (user, role) in USERS.map(|user| (user, "app")).into_iter().chain([("root", "root")]) {
        stub.user_add(pb::AuthUserAddRequest {
            name: user.into(),
            password: password(),
            ..Default::default()
        })
        .await?;
        stub.user_grant_role(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
            .await?;
    }
    stub.auth_enable(pb::AuthEnableRequest {}).await?;
    let mut tokens = Vec::new();
    for user in USERS {
        let login = pb::AuthenticateRequest { name: user.into(), password: password() };
        tokens.push(stub.authenticate(login).await?.into_inner().token.try_into()?);
    }
    Ok(tokens)
}
