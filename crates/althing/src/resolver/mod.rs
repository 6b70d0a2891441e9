//! Decides which store a program talks to, and with which login, as the `althing` command does.
//!
//! A flag beats a variable, and a variable beats the default of the [`EnginesFile`]. A flag for TLS
//! or a login takes effect, or is an error.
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
mod engines_file;
mod foreign_url;
mod secret;
mod store;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

pub use engines_file::EnginesFile;
#[doc(hidden)]
pub use foreign_url::translate_url;
pub use store::Store;

use crate::{Error, ErrorKind};

const ENGINE: &str = "ALTHING_ENGINE";
const ENGINES_FILE: &str = "ALTHING_ENGINES_FILE";
const ENDPOINTS: &str = "ALTHING_ENDPOINTS";
const ETCDCTL_ENDPOINTS: &str = "ETCDCTL_ENDPOINTS";

/// The flags and the variables of a program.
#[derive(Clone, Default)]
pub struct Resolver {
    /// The URL or name of `--engine`.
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
    /// The path of `--password-file`, which each new connection reads again.
    pub password_file: Option<PathBuf>,
    password_command: Option<String>,
    variables: BTreeMap<String, OsString>,
    config_folder: Option<PathBuf>,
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
    /// Any engine, for its keys. A variable with endpoints beats a URL in `ALTHING_ENGINE`.
    Keys,
}

impl Resolver {
    /// Returns a resolver with the variables of this process, and no flag.
    pub fn from_environment() -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
            .filter(|(name, _)| name.starts_with("ALTHING_") || name.starts_with("ETCDCTL_"));
        let config_folder = althing_os::files::xdg_folder("XDG_CONFIG_HOME", ".config");
        Self { variables: variables.collect(), config_folder, ..Self::default() }
    }

    /// Returns the place of the [`EnginesFile`].
    ///
    /// # Errors
    /// The user has no home folder.
    pub fn engines_path(&self) -> Result<PathBuf, Error> {
        let usual = || Some(self.config_folder.as_ref()?.join("althing/engines.toml"));
        self.variable(ENGINES_FILE).map(in_home).or_else(usual).ok_or_else(|| {
            invalid("there is no home folder for the names of engines".to_owned())
                .with_hint(format!("write a URL with its scheme, or set {ENGINES_FILE}"))
        })
    }

    /// Returns the store of a URL, or of a name in the [`EnginesFile`]. `origin` has the `text`.
    ///
    /// # Errors
    /// The URL is invalid, or the name is unknown.
    pub fn find(&self, text: &str, origin: &'static str) -> Result<Store, Error> {
        if EnginesFile::is_name(trim(text)) {
            return EnginesFile::read(&self.engines_path()?)?.store(trim(text), origin);
        }
        Store::from_url(text, origin)
    }

    /// Returns the store that a flag, a variable or the file names. [`Self::secure`] completes it.
    ///
    /// # Errors
    /// Its address is invalid, it does not meet the need, or two stores could be meant.
    pub fn choose(&self, need: Need) -> Result<Option<Store>, Error> {
        let store = match self.store_of_flags()? {
            Some(store) => Some(store),
            None => {
                let exported = self.store_of_variables(need).transpose();
                let store = exported.or_else(|| self.default_of_file().transpose()).transpose()?;
                store.filter(|store| need != Need::Cluster || store.is_cluster())
            }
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

    fn store_of_variables(&self, need: Need) -> Result<Option<Store>, Error> {
        match (need, self.variables.get(ENGINE)) {
            (Need::Cluster | Need::ClusterKeys | Need::Keys, _) => self.cluster_of_variables(need),
            // A blank value is an error: the script that has set it did not mean the default.
            (_, Some(text)) => self.find(text.to_str().unwrap_or_default(), ENGINE).map(Some),
            (Need::OwnEngine, None) => self.endpoints_in(&[ENDPOINTS]),
            (Need::Engine, None) => self.endpoints_in(&[ENDPOINTS, ETCDCTL_ENDPOINTS]),
        }
    }

    fn default_of_file(&self) -> Result<Option<Store>, Error> {
        // A service can have a home folder that it may not enter.
        let Some(path) = self.engines_path().ok().filter(|path| path.exists()) else {
            return self.variable(ENGINES_FILE).map_or(Ok(None), |path| {
                Err(invalid(format!("cannot find {path}, which {ENGINES_FILE} names")).with_hint(
                    "correct the variable, or create the file with `althing engine add`",
                ))
            });
        };
        let file = EnginesFile::read(&path)?;
        file.default_name().map(|name| file.store(name, "the default engine")).transpose()
    }

    fn store_of_flags(&self) -> Result<Option<Store>, Error> {
        let engine = self.engine.as_ref().map(|text| self.find(text, "--engine"));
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
    fn cluster_of_variables(&self, need: Need) -> Result<Option<Store>, Error> {
        let engine = self.variable(ENGINE).map(|text| self.find(text, ENGINE));
        let is_name = self.variable(ENGINE).is_some_and(|text| EnginesFile::is_name(trim(text)));
        match (engine, self.endpoints_in(&[ENDPOINTS, ETCDCTL_ENDPOINTS])?) {
            (Some(Ok(engine)), Some(listed))
                if engine.is_cluster() && !engine.is_same_cluster(&listed) =>
            {
                Err(two_stores(&engine, &listed).with_hint("unset one, or pass --endpoints"))
            }
            // A name says that the engine has the keys too. A URL can be meant only for locks.
            (Some(engine), _) if is_name && need != Need::Cluster => engine.map(Some),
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

/// Expands a leading `~/`, which no shell has seen in a file or in quotes.
fn in_home(path: &str) -> PathBuf {
    let expanded = path.strip_prefix("~/").and_then(|rest| Some(std::env::home_dir()?.join(rest)));
    expanded.unwrap_or_else(|| path.into())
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
