//! Writes the options for TLS and the login into a URL, in the words of its engine.

use std::ffi::OsStr;
use std::path::PathBuf;

use super::secret::Secret;
use super::{ENDPOINTS, Resolver, Store, invalid, trim};
use crate::{Error, PasswordSource};

impl Resolver {
    /// Adds TLS and the login to a store. A flag beats the URL, and the URL beats a variable.
    ///
    /// # Errors
    /// An option cannot take effect on this store.
    pub fn secure(&self, mut store: Store) -> Result<Store, Error> {
        let prefixes = self.variable_prefixes_for(&store);
        self.add_login(&mut store, prefixes)?;
        self.add_tls(&mut store, prefixes)?;
        Ok(store)
    }

    /// Returns the prefixes of the environment variables whose login and TLS apply to a store.
    fn variable_prefixes_for(&self, store: &Store) -> &'static [&'static str] {
        match self.endpoints_in(&[ENDPOINTS]) {
            _ if store.is_endpoint_list() => &["ALTHING", "ETCDCTL"],
            Ok(None) if store.has_server() => &["ALTHING"],
            Ok(Some(listed)) if listed.is_same_cluster(store) => &["ALTHING"],
            // The password of the listed cluster must not go to another server.
            _ => &[],
        }
    }

    fn add_login(&self, store: &mut Store, prefixes: &[&str]) -> Result<(), Error> {
        if !store.has_server() && (self.user.is_some() || self.password.is_some()) {
            let flag = if self.user.is_some() { "--user" } else { "--password-file" };
            return Err(no_effect_error(flag, store));
        }

        let variable =
            |name| prefixes.iter().find_map(|prefix| self.variable(&format!("{prefix}_{name}")));
        // `ETCDCTL_USER` can be `name:password`.
        let login = self.user.as_deref().or_else(|| variable("USER"));
        let name = login.and_then(|login| login.split(':').next()).map(trim);
        let inline = login.and_then(|login| Some(login.split_once(':')?.1));

        let text = |option| store.option(option)?.into_string().ok();
        let own_user = text("user").or_else(|| store.user.clone());
        let own_password = text("password").map(Secret::Text).or_else(|| store.password.clone());
        let has_own_login = own_user.is_some()
            || own_password.is_some()
            || has_any_option(store, &["creds", "nkey"]);

        let exported = || {
            let text = inline.or_else(|| variable("PASSWORD"));
            match (text, variable("PASSWORD_FILE"), variable("PASSWORD_COMMAND")) {
                (_, None, None) => Ok(text.map(|text| Secret::Text(text.to_owned()))),
                (None, Some(path), None) => Secret::read(trim(path).as_ref()).map(Some),
                (None, None, Some(script)) => Ok(Some(Secret::of_command(script))),
                _ => Err(invalid("several variables name a password".to_owned()).with_hint(
                    "keep one of ALTHING_PASSWORD, ALTHING_PASSWORD_FILE and \
                     ALTHING_PASSWORD_COMMAND",
                )),
            }
        };

        let given = self.password_from_flags()?;
        let exported = || if given.is_some() { Ok(None) } else { exported() };

        let password = match name {
            Some(name) if self.user.is_some() || !has_own_login => {
                let is_same = own_user.is_none_or(|own| own == name);
                store.remove_option("user");
                store.remove_option("password");
                store.user = Some(name.to_owned());
                store.password = None;
                own_password.filter(|_| is_same).map_or_else(exported, |own| Ok(Some(own)))?
            }
            Some(name) if own_user.as_deref() != Some(name) => None,
            _ if own_password.is_some() => None,
            _ => exported()?,
        };

        let takes_password = store.user.is_some()
            || has_any_option(store, &["user"])
            || ["redis", "valkey"].iter().any(|scheme| store.scheme.starts_with(scheme));
        match given.or(password) {
            Some(Secret::Command(_))
                if !takes_password || !PasswordSource::suits(&store.scheme) =>
            {
                let message = "a password command needs Redis, or a user of PostgreSQL or MySQL";
                return Err(invalid(message.to_owned()));
            }
            Some(password) if takes_password => {
                store.remove_option("password");
                store.password = Some(password);
            }
            _ if self.password.is_some() => {
                return Err(invalid("--password-file has no effect without a user".to_owned())
                    .with_hint("add --user NAME"));
            }
            _ => {}
        }

        if store.scheme == "kafka" && store.user.is_some() && !has_own_login {
            let protocol = store.option("security.protocol").unwrap_or_default();
            if protocol.eq_ignore_ascii_case("ssl") || protocol.eq_ignore_ascii_case("plaintext") {
                store.set_option("security.protocol", format!("sasl_{}", protocol.display()));
            }
        }
        Ok(())
    }

    fn password_from_flags(&self) -> Result<Option<Secret>, Error> {
        Ok(match (self.password.clone(), &self.password_file, &self.password_command) {
            (Some(_), _, Some(_)) => {
                return Err(invalid("a password has both a file and a command".to_owned()));
            }
            (Some(line), Some(path), _) => Some(Secret::of_file(line, path)),
            (Some(text), None, _) => Some(Secret::Text(text)),
            (None, _, script) => script.as_deref().map(Secret::of_command),
        })
    }

    fn add_tls(&self, store: &mut Store, prefixes: &[&str]) -> Result<(), Error> {
        let options = tls_file_option_names(store);
        let is_plain = asks_for_clear_text(store);
        let files = [("cacert", &self.cacert), ("cert", &self.cert), ("key", &self.key)];
        for (index, (name, flag)) in files.into_iter().enumerate() {
            let option = options.get(index);
            let is_open =
                !is_plain && option.is_none_or(|option| !has_any_option(store, &[option]));
            let flag = flag.clone().map(|file| (format!("--{name}"), file));
            let exported = || self.tls_file_from_env(prefixes, name).filter(|_| is_open);
            if let Some((origin, file)) = flag.or_else(exported) {
                store.set_option(option.ok_or_else(|| no_effect_error(&origin, store))?, file);
                enable_verified_tls(store);
            }
        }
        Ok(())
    }

    /// Also returns the name of the variable.
    fn tls_file_from_env(&self, prefixes: &[&str], name: &str) -> Option<(String, PathBuf)> {
        prefixes.iter().find_map(|prefix| {
            let variable = format!("{prefix}_{}", name.to_uppercase());
            let value = self.variables.get(&variable)?;
            let path = value.to_str().map_or(&**value, |text| OsStr::new(trim(text)));
            (!path.is_empty()).then(|| (variable, path.into()))
        })
    }
}

/// Returns the engine's names for the CA, the client certificate and its key, as far as it has any.
fn tls_file_option_names(store: &Store) -> &'static [&'static str] {
    match store.scheme.split('+').next().unwrap_or_default() {
        _ if store.is_unix_socket() => &[],
        "etcd" | "etcds" => &["cacert", "cert", "key"],
        "redis" | "rediss" | "valkey" | "valkeys" | "amqp" | "amqps" | "nats" => {
            &["ca", "cert", "key"]
        }
        "postgres" | "postgresql" => &["sslrootcert", "sslcert", "sslkey"],
        "mysql" => &["ssl-ca"],
        "kafka" => &["ssl.ca.location", "ssl.certificate.location", "ssl.key.location"],
        _ => &[],
    }
}

fn asks_for_clear_text(store: &Store) -> bool {
    const CLEAR_TEXT_SETTINGS: [(&str, &str); 5] = [
        ("sslmode", "disable"),
        ("ssl-mode", "disabled"),
        ("tls", "false"),
        ("security.protocol", "plaintext"),
        ("security.protocol", "sasl_plaintext"),
    ];
    store.is_unix_socket()
        || CLEAR_TEXT_SETTINGS.iter().any(|(option, value)| has_option_value(store, option, value))
}

/// Rules out clear text and an unverified server. On NATS, any of the files does that.
fn enable_verified_tls(store: &mut Store) {
    let is = |option, value| has_option_value(store, option, value);
    match store.scheme.split('+').next().unwrap_or_default() {
        plain @ ("etcd" | "redis" | "valkey" | "amqp") => store.scheme.insert(plain.len(), 's'),
        "postgres" | "postgresql" if !is("sslmode", "verify-ca") => {
            store.set_option("sslmode", "verify-full");
        }
        "mysql" if !is("ssl-mode", "VERIFY_CA") => store.set_option("ssl-mode", "VERIFY_IDENTITY"),
        "kafka" if store.user.is_some() || is("security.protocol", "sasl_ssl") => {
            store.set_option("security.protocol", "sasl_ssl")
        }
        "kafka" => store.set_option("security.protocol", "ssl"),
        _ => {}
    }
}

fn has_option_value(store: &Store, option: &str, value: &str) -> bool {
    store.option(option).is_some_and(|own| own.eq_ignore_ascii_case(value))
}

fn has_any_option(store: &Store, options: &[&str]) -> bool {
    options.iter().any(|option| store.option(option).is_some())
}

fn no_effect_error(option: &str, store: &Store) -> Error {
    let socket = if store.is_unix_socket() { " at a Unix socket" } else { "" };
    invalid(format!("{option} has no effect on `{}:`{socket} ({})", store.scheme, store.origin))
        .with_hint("remove it, or name the store that it is meant for")
}
