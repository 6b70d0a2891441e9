//! Decides which store a program talks to, and with which login, as the `althing` command does.
//!
//! A flag beats a variable, and a variable beats the caller's default. A flag for TLS or a login
//! takes effect, or is an error.
//!
//! ```
//! use althing::resolver::{Need, Resolver};
//!
//! let mut resolver = Resolver::default(); // `from_environment` also reads the variables.
//! resolver.engine = Some("redis://db".to_owned());
//! resolver.cacert = Some("ca.pem".into());
//! let store = resolver.choose(Need::Engine)?.expect("one is named");
//! assert_eq!(resolver.secure(store)?.secret_url(), "rediss://db?ca=ca.pem");
//! # Ok::<(), althing::Error>(())
//! ```

mod access;
mod store;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

pub use store::Store;

use crate::{Error, ErrorKind};

const ENGINE: &str = "ALTHING_ENGINE";
const ENDPOINTS: &str = "ALTHING_ENDPOINTS";
const ETCDCTL_ENDPOINTS: &str = "ETCDCTL_ENDPOINTS";

/// The flags and the variables of a program.
#[derive(Clone, Default)]
pub struct Resolver {
    /// The URL of `--engine`.
    pub engine: Option<String>,
    /// The list of `--endpoints`.
    pub endpoints: Option<String>,
    /// The file of `--cacert`.
    pub cacert: Option<PathBuf>,
    /// The file of `--cert`.
    pub cert: Option<PathBuf>,
    /// The file of `--key`.
    pub key: Option<PathBuf>,
    /// The name of `--user`.
    pub user: Option<String>,
    /// The password in `--password-file`.
    pub password: Option<String>,
    variables: BTreeMap<String, OsString>,
}

althing_engine_api::debug_fields!(Resolver, user);

/// The stores that a program can work with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Need {
    /// Any engine.
    Engine,
    /// Any engine that is named for Althing. The variable of etcdctl does not count.
    OwnEngine,
    /// An Althing or etcd cluster, for what only a cluster has, such as members. A database in
    /// `ALTHING_ENGINE` cannot be meant, so it does not count.
    Cluster,
    /// A cluster, for its keys. A database has keys too, so the default never replaces it.
    ClusterKeys,
}

impl Resolver {
    /// Returns a resolver with the variables of this process, and no flag.
    pub fn from_environment() -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
            .filter(|(name, _)| name.starts_with("ALTHING_") || name.starts_with("ETCDCTL_"));
        Self { variables: variables.collect(), ..Self::default() }
    }

    /// Returns the store that a flag or a variable names. [`Self::secure`] completes it.
    ///
    /// # Errors
    /// Its address is invalid, it does not meet the need, or two stores could be meant.
    pub fn choose(&self, need: Need) -> Result<Option<Store>, Error> {
        let store = match self.store_of_flags()? {
            Some(store) => Some(store),
            None if need == Need::Cluster => self.cluster_of_variables()?.filter(Store::is_cluster),
            None if need == Need::ClusterKeys => self.cluster_of_variables()?,
            // A blank value is an error: the script that has set it did not mean the default.
            None => match self.variables.get(ENGINE) {
                Some(url) => Some(Store::from_url(url.to_str().unwrap_or_default(), ENGINE)?),
                None if need == Need::OwnEngine => self.endpoints_in(&[ENDPOINTS])?,
                None => self.endpoints_in(&[ENDPOINTS, ETCDCTL_ENDPOINTS])?,
            },
        };
        let needs_cluster = matches!(need, Need::Cluster | Need::ClusterKeys);
        match store {
            Some(store) if needs_cluster && !store.is_cluster() => Err(invalid(format!(
                "this command needs an Althing or etcd cluster, and {} names `{}:`",
                store.origin, store.scheme
            ))
            .with_hint("pass --endpoints HOST:PORT, or set ALTHING_ENDPOINTS")),
            store => Ok(store),
        }
    }

    fn store_of_flags(&self) -> Result<Option<Store>, Error> {
        let engine = self.engine.as_ref().map(|url| Store::from_url(url, "--engine"));
        let listed = self.endpoints.as_ref().map(|list| Store::from_endpoints(list, "--endpoints"));
        match (engine.transpose()?, listed.transpose()?) {
            (Some(engine), Some(listed))
                if !engine.is_same_cluster(&listed) || engine.scheme != listed.scheme =>
            {
                Err(two_stores(&engine, &listed).with_hint("pass only one of them"))
            }
            (engine, listed) => Ok(engine.or(listed)),
        }
    }

    /// A database in `ALTHING_ENGINE` can stand beside the endpoints of a cluster.
    fn cluster_of_variables(&self) -> Result<Option<Store>, Error> {
        let engine = self.variable(ENGINE).map(|url| Store::from_url(url, ENGINE));
        match (engine, self.endpoints_in(&[ENDPOINTS, ETCDCTL_ENDPOINTS])?) {
            (Some(Ok(engine)), Some(listed))
                if engine.is_cluster() && !engine.is_same_cluster(&listed) =>
            {
                Err(two_stores(&engine, &listed).with_hint("unset one, or pass --endpoints"))
            }
            (_, Some(listed)) => Ok(Some(listed)),
            (engine, None) => engine.transpose(),
        }
    }

    fn endpoints_in(&self, names: &[&'static str]) -> Result<Option<Store>, Error> {
        let parse = |name: &&'static str| Some(Store::from_endpoints(self.variable(name)?, name));
        names.iter().find_map(parse).transpose()
    }

    /// Returns a variable without its line end, unless it is blank.
    fn variable(&self, name: &str) -> Option<&str> {
        let value = self.variables.get(name)?.to_str()?;
        (!trim(value).is_empty()).then(|| value.trim_end_matches(['\r', '\n']))
    }
}

fn two_stores(first: &Store, second: &Store) -> Error {
    invalid(format!("{} and {} name different stores", first.origin, second.origin))
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::Input, message)
}

fn trim(text: &str) -> &str {
    text.trim_matches(|letter: char| letter.is_whitespace() || letter == '\u{feff}')
}
