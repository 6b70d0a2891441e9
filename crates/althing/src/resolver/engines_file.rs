//! The file that gives engines names.

use std::io;
use std::path::{Path, PathBuf};

use toml_edit::{DocumentMut, Item, TableLike};

use super::{Resolver, Store, in_home, invalid};
use crate::Error;

/// Maximum size of the file, and of a password's file.
const BYTES_MAX: u64 = 1 << 20;
/// The settings of an engine. Most are named after the flags that they stand for.
const SETTINGS: [&str; 7] =
    ["url", "user", "password-file", "password-command", "cacert", "cert", "key"];

/// The content of `engines.toml`. No error quotes a value of it, which can be a secret.
///
/// ```toml
/// default = "local"
///
/// [engines.local]
/// url = "sqlite:/srv/althing.db"
/// ```
#[derive(Clone)]
pub struct EnginesFile {
    path: PathBuf,
    document: DocumentMut,
}

althing_engine_api::debug_fields!(EnginesFile, path);

impl EnginesFile {
    /// Reads the file. A missing file has no engines.
    ///
    /// # Errors
    /// The file is unreadable or invalid.
    pub fn read(path: &Path) -> Result<Self, Error> {
        match read_text(path) {
            Ok(text) => Self::parse(path, &text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::parse(path, ""),
            Err(error) => Err(read_error(path, error)),
        }
    }

    /// Parses the `text` of the file at `path`.
    ///
    /// # Errors
    /// The text is not TOML, or has an unknown setting.
    pub fn parse(path: &Path, text: &str) -> Result<Self, Error> {
        let document = text.parse().map_err(|error: toml_edit::TomlError| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = before.filter(|byte| *byte == b'\n').count() + 1;
            invalid(format!("line {line} of {} is not TOML: {}", path.display(), error.message()))
                .with_hint("write NAME = \"VALUE\" with straight quotes, or start the line with #")
        })?;

        let file = Self { path: path.to_owned(), document };

        file.check().map_err(|cause| {
            invalid(format!("{}: {cause}", path.display())).with_hint(format!(
                "the file has `default`, and under each [engines.NAME]: {}",
                SETTINGS.join(", ")
            ))
        })?;
        Ok(file)
    }

    /// Returns whether `text` has the form of a name. A URL never has.
    pub fn is_name(text: &str) -> bool {
        let is_allowed = |letter: char| letter.is_alphanumeric() || "-_".contains(letter);
        text.starts_with(char::is_alphanumeric) && text.chars().all(is_allowed)
    }

    /// Returns the names of the engines, in the order of the file.
    pub fn names(&self) -> Vec<&str> {
        self.engines().into_iter().flat_map(TableLike::iter).map(|(name, _)| name).collect()
    }

    /// Returns the name of the engine that applies without a flag or a variable.
    pub fn default_name(&self) -> Option<&str> {
        self.document.get("default")?.as_str()
    }

    /// Returns an engine without its further settings. `origin` is what has named the engine.
    ///
    /// # Errors
    /// No engine has the name, or its URL is invalid.
    pub fn address(&self, name: &str, origin: &'static str) -> Result<Store, Error> {
        let url = self.setting(name, "url").ok_or_else(|| self.unknown_name_error(name))?;
        let mut store = Store::from_url(url, origin).map_err(|error| {
            invalid(format!("{} is invalid", self.describe_setting(name, "url"))).with_source(error)
        })?;

        store.expand_home();
        if store.is_relative_file() {
            return Err(self.relative_path_error(name, "url"));
        }

        store.name = Some(name.to_owned());
        Ok(store)
    }

    /// Like [`Self::address`], with the engine's settings for TLS and the login.
    ///
    /// # Errors
    /// Also if a setting cannot take effect, or the password is unreadable.
    pub fn store(&self, name: &str, origin: &'static str) -> Result<Store, Error> {
        let store = self.address(name, origin)?;
        let password_file = self.path_setting(name, "password-file")?;
        let flags = Resolver {
            user: self.setting(name, "user").map(str::to_owned),
            password: password_file.as_deref().map(read_first_line).transpose()?,
            password_file,
            password_command: self.setting(name, "password-command").map(str::to_owned),
            cacert: self.path_setting(name, "cacert")?,
            cert: self.path_setting(name, "cert")?,
            key: self.path_setting(name, "key")?,
            ..Resolver::default()
        };

        flags.secure(store).map_err(|error| {
            invalid(format!("{} do not fit its URL", self.describe_setting(name, "settings")))
                .with_source(error)
        })
    }

    /// Returns a setting of an engine as it is written. The `url` can have a password.
    pub fn setting(&self, name: &str, setting: &str) -> Option<&str> {
        self.engines()?.get(name)?.get(setting)?.as_str()
    }

    /// Returns the text of the file, with its comments and its secrets.
    pub fn secret_text(&self) -> String {
        self.document.to_string()
    }

    fn check(&self) -> Result<(), String> {
        for (key, item) in self.document.iter() {
            match key {
                "default" if !item.as_str().is_some_and(Self::is_name) => {
                    return Err("`default` is not a name in quotes".to_owned());
                }
                "engines" if !item.is_table_like() => return Err("`engines` is no table".into()),
                "default" | "engines" => {}
                _ => return Err(format!("unknown setting `{key}`")),
            }
        }

        let mut engines = self.engines().into_iter().flat_map(TableLike::iter);
        engines.try_for_each(|(name, engine)| check_engine(name, engine))
    }

    fn engines(&self) -> Option<&dyn TableLike> {
        self.document.get("engines")?.as_table_like()
    }

    fn path_setting(&self, name: &str, setting: &str) -> Result<Option<PathBuf>, Error> {
        match self.setting(name, setting).map(in_home) {
            Some(path) if path.is_relative() => Err(self.relative_path_error(name, setting)),
            path => Ok(path),
        }
    }

    fn describe_setting(&self, name: &str, setting: &str) -> String {
        format!("the {setting} of `{name}` in {}", self.path.display())
    }

    /// A name must mean the same store in every working folder.
    fn relative_path_error(&self, name: &str, setting: &str) -> Error {
        invalid(format!("{} has a relative path", self.describe_setting(name, setting)))
            .with_hint("write the whole path, from / or ~/")
    }

    fn unknown_name_error(&self, name: &str) -> Error {
        let others = match &self.names()[..] {
            [] => format!("run `althing engine add {name} URL`"),
            names => format!("one of the names {}", names.join(", ")),
        };
        invalid(format!("there is no engine `{name}` in {}", self.path.display()))
            .with_hint(format!("write a URL with its scheme, as in redis://localhost, or {others}"))
    }
}

fn check_engine(name: &str, engine: &Item) -> Result<(), String> {
    if !EnginesFile::is_name(name) {
        return Err("the name of an engine has only letters, digits, - and _".to_owned());
    }

    for (key, value) in engine.as_table_like().into_iter().flat_map(TableLike::iter) {
        match key {
            "default" => return Err("`default` belongs above the first engine".to_owned()),
            _ if !SETTINGS.contains(&key) => {
                return Err(format!("`{name}` has the unknown setting `{key}`"));
            }
            _ if !value.is_str() => return Err(format!("the {key} of `{name}` needs quotes")),
            "user" if value.as_str().is_some_and(|user| user.contains(':')) => {
                return Err(format!("the user of `{name}` takes no password"));
            }
            _ => {}
        }
    }
    engine.get("url").map(drop).ok_or_else(|| format!("[engines.{name}] needs a url"))
}

pub(super) fn read_first_line(path: &Path) -> Result<String, Error> {
    let text = read_text(path).map_err(|error| read_error(path, error))?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

fn read_text(path: &Path) -> io::Result<String> {
    althing_text::read_text(std::fs::File::open(path)?, BYTES_MAX)
}

fn read_error(path: &Path, error: io::Error) -> Error {
    invalid(format!("cannot read {}", path.display())).with_source(error)
}
