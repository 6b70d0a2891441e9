//! The URL options `ssl-mode` and `ssl-ca`. Unlike in MySQL's programs, every mode that uses TLS
//! verifies the server against a given CA.

use althing_engine_api::EngineUrl;
use althing_engine_api::support::pem;
use althing_engine_api::{Error, ErrorKind};
use mysql_async::{Conn, DriverError, Opts, OptsBuilder, SslOpts};

/// The TLS settings of a URL.
#[derive(Clone)]
pub(super) enum Tls {
    Disabled,
    /// TLS if the server offers it.
    Preferred(SslOpts),
    Required(SslOpts),
}

impl Tls {
    /// Removes and parses the URL's TLS options.
    pub(super) fn from_url(url: &mut EngineUrl) -> Result<Self, Error> {
        let file = url.take("ssl-ca");
        let default = if file.is_some() { "VERIFY_CA" } else { "PREFERRED" };
        let mode = url.take("ssl-mode").unwrap_or_else(|| default.to_owned());
        let verified =
            || file.as_deref().map_or_else(|| Ok(SslOpts::default()), ssl_options_with_root_ca);
        let verified_if_named = || match file {
            Some(_) => verified().map(|tls| tls.with_danger_skip_domain_validation(true)),
            None => Ok(SslOpts::default().with_danger_accept_invalid_certs(true)),
        };
        Ok(match &*mode.trim().to_ascii_uppercase() {
            "DISABLED" => Self::Disabled,
            "PREFERRED" => Self::Preferred(verified_if_named()?),
            "REQUIRED" => Self::Required(verified_if_named()?),
            // Public authorities sign for any host, so without a file the name is verified too.
            "VERIFY_CA" => {
                Self::Required(verified()?.with_danger_skip_domain_validation(file.is_some()))
            }
            "VERIFY_IDENTITY" => Self::Required(verified()?),
            _ => {
                let message = format!("invalid value `{mode}` for the URL option `ssl-mode`");
                let hint = "use DISABLED, PREFERRED, REQUIRED, VERIFY_CA or VERIFY_IDENTITY";
                return Err(Error::new(ErrorKind::Input, message).with_hint(hint));
            }
        })
    }

    /// Removes the option that lets the server ask for the password itself, as IAM and PAM do.
    pub(super) fn take_cleartext_plugin(&self, url: &mut EngineUrl) -> Result<bool, Error> {
        let is_enabled = url.take_parsed("enable-cleartext-plugin")?.unwrap_or(false);
        if is_enabled && !matches!(self, Self::Required(_)) {
            let message = "without TLS, `enable-cleartext-plugin` would reveal the password";
            return Err(Error::new(ErrorKind::Input, message).with_hint("add `ssl-ca=FILE`"));
        }
        Ok(is_enabled)
    }

    /// Connects to a server. A Unix socket never uses TLS.
    pub(super) async fn connect(&self, server: &Opts) -> Result<Conn, mysql_async::Error> {
        let connect = |tls| Conn::new(OptsBuilder::from_opts(server.clone()).ssl_opts(tls));
        let tls = match self {
            Self::Preferred(tls) | Self::Required(tls) if server.socket().is_none() => tls,
            _ => return connect(None).await,
        };
        althing_tls::ensure_default_provider();
        match connect(Some(tls.clone())).await {
            Err(mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer))
                if matches!(self, Self::Preferred(_)) =>
            {
                connect(None).await
            }
            // mysql_async 0.37 skips a name mismatch only if the error's text has
            // `NotValidForName`. rustls prints only the expected name, so the retry uses that word
            // as the name. rustls verifies the chain first.
            Err(error) if tls.skip_domain_validation() && is_name_mismatch(&error) => {
                let tls = tls.clone().with_danger_tls_hostname_override(Some("NotValidForName"));
                connect(Some(tls)).await
            }
            connected => connected,
        }
    }
}

fn ssl_options_with_root_ca(file: &str) -> Result<SslOpts, Error> {
    // The driver also accepts one DER certificate. These two bytes start its ASN.1 SEQUENCE.
    let roots = match std::fs::read(file) {
        Ok(der) if der.starts_with(&[0x30, 0x82]) => der,
        _ => pem::read(file, "ssl-ca", pem::Section::Certificate)?.into_bytes(),
    };
    Ok(SslOpts::default().with_root_certs(vec![roots.into()]).with_disable_built_in_roots(true))
}

fn is_name_mismatch(error: &mysql_async::Error) -> bool {
    error.to_string().contains("certificate not valid for name")
}
