//! The address of a store, and its forms with and without secrets.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;
use std::{fmt, io};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use super::secret::Secret;
use super::{in_home, invalid, translate_url, trim};
use crate::{EngineUrl, Error, Host, PasswordSource};

const CLUSTER_PORT: u16 = 2379;
const ESCAPED_IN_LOGIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED_IN_LOGIN.remove(b'/');
/// The options that tell the stores at one address apart.
const NAMESPACE_OPTIONS: [&str; 7] =
    ["dbname", "domain", "host", "hostaddr", "port", "prefix", "socket"];
/// The endings of the names of secret options.
const SECRET_OPTION_SUFFIXES: [&str; 5] = ["password", "passwd", "pwd", "secret", "token"];

/// An engine, and the flag or variable that names it. `Display` shows both, without the login.
#[derive(Clone)]
pub struct Store {
    pub(super) origin: &'static str,
    pub(super) name: Option<String>,
    pub(super) scheme: String,
    pub(super) user: Option<String>,
    pub(super) password: Option<Secret>,
    hosts: Vec<Host>,
    /// What stands between the colon and the options, without the login.
    location: String,
    /// Each `NAME=VALUE` as it is written.
    options: Vec<String>,
    is_endpoint_list: bool,
}

impl Store {
    /// Parses an engine's URL, which can also be that of SQLAlchemy or redis-py. `origin` is the
    /// flag or variable that has it.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn from_url(text: &str, origin: &'static str) -> Result<Self, Error> {
        let text = &translate_url(text)?;
        let url: EngineUrl = text.parse()?;

        let (_, rest) = trim(text).split_once(':').unwrap_or_default();
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        let authority = location.strip_prefix("//").and_then(|rest| rest.split('/').next());
        let location = match authority.and_then(|authority| authority.rfind('@')) {
            Some(end) => format!("//{}", &location["//@".len() + end..]),
            None => location.to_owned(),
        };

        Ok(Self {
            origin,
            name: None,
            scheme: url.scheme().to_owned(),
            user: url.user().map(str::to_owned),
            password: url.password().map(|text| Secret::Text(text.to_owned())),
            hosts: url.hosts().to_vec(),
            location,
            options: query.split('&').filter(|pair| !pair.is_empty()).map(str::to_owned).collect(),
            is_endpoint_list: false,
        })
    }

    /// Parses the `HOST:PORT` of a cluster's members, between commas or on lines. `https://` before
    /// each means TLS, and `#` starts a comment.
    ///
    /// # Errors
    /// The list is empty or invalid.
    pub fn from_endpoints(list: &str, origin: &'static str) -> Result<Self, Error> {
        let url = endpoints_url(list).map_err(|cause| {
            invalid(format!("invalid endpoints in {origin}")).with_source(io::Error::other(cause))
        })?;
        Ok(Self { is_endpoint_list: true, ..Self::from_url(&url, origin)? })
    }

    /// Returns the flag or variable that names it.
    pub const fn origin(&self) -> &'static str {
        self.origin
    }

    /// Returns its name, if it comes from the [`EnginesFile`](super::EnginesFile).
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns the scheme of its URL.
    pub fn scheme(&self) -> &str {
        &self.scheme
    }

    /// Returns whether a list of endpoints names it, and not a URL.
    pub const fn is_endpoint_list(&self) -> bool {
        self.is_endpoint_list
    }

    /// Returns the `HOST:PORT` of a cluster's members. Another engine has none.
    pub fn endpoints(&self) -> Vec<String> {
        match &self.hosts[..] {
            _ if !self.is_cluster() => Vec::new(),
            [] => vec![format!("localhost:{CLUSTER_PORT}")],
            hosts => hosts.iter().map(|host| host.with_port(CLUSTER_PORT)).collect(),
        }
    }

    /// Returns the user and the password.
    pub fn login(&self) -> (Option<&str>, Option<&str>) {
        (self.user.as_deref(), self.password.as_ref().map(Secret::text))
    }

    /// Sets the password, such as one that a person has typed.
    pub fn set_password(&mut self, password: &str) {
        self.remove_option("password");
        self.password = Some(Secret::Text(password.to_owned()));
    }

    /// Returns the decoded value of an option of its URL.
    pub fn option(&self, name: &str) -> Option<OsString> {
        let pair = self.options.iter().find(|pair| option_name(pair) == name)?;
        Some(decode(pair.split_once('=').unwrap_or_default().1))
    }

    /// Returns the URL for [`Althing::connect`](crate::Althing::connect) in this process.
    pub fn secret_url(&self) -> String {
        let url = self.format_url(self.login(), &self.location, |_| true);
        match self.password.as_ref().and_then(Secret::source) {
            Some(source) if PasswordSource::suits(&self.scheme) => source.attach(&url),
            _ => url,
        }
    }

    /// Returns a URL without secrets, which names the same store in any working folder.
    pub fn public_url(&self) -> String {
        // NATS takes a lone user for a token.
        let user =
            self.user.as_deref().filter(|_| self.scheme != "nats" || self.password.is_some());
        let is_public = |name: &str| {
            !SECRET_OPTION_SUFFIXES.iter().any(|end| name.to_lowercase().ends_with(end))
        };
        self.format_url((user, None), &self.absolute_location(), is_public)
    }

    /// Returns what tells it from other stores: its URL without the login and most options.
    pub fn address(&self) -> String {
        self.format_url((None, None), &self.absolute_location(), |name| {
            NAMESPACE_OPTIONS.contains(&name)
        })
    }

    /// Makes `sqlite:~/FILE` a file in the home folder.
    pub(super) fn expand_home(&mut self) {
        if self.scheme == "sqlite" && self.location.starts_with("~/") {
            let path = in_home(&decode(&self.location).to_string_lossy());
            self.location =
                percent_encode(path.as_os_str().as_encoded_bytes(), ESCAPED_IN_PATH).collect();
        }
    }

    /// Returns whether it is an SQLite file whose path starts at the working folder.
    pub fn is_relative_file(&self) -> bool {
        self.scheme == "sqlite" && Path::new(&decode(&self.location)).is_relative()
    }

    /// Returns whether it is an Althing or etcd cluster.
    pub fn is_cluster(&self) -> bool {
        matches!(self.scheme(), "etcd" | "etcds")
    }

    /// A server is a member of only one cluster, so one common endpoint is enough.
    pub(super) fn is_same_cluster(&self, other: &Self) -> bool {
        let normal = |address: &String| address.to_lowercase().replace("localhost:", "127.0.0.1:");
        let others = Vec::from_iter(other.endpoints().iter().map(normal));
        self.endpoints().iter().any(|address| others.contains(&normal(address)))
    }

    pub(super) fn has_server(&self) -> bool {
        !matches!(self.scheme(), "mem" | "sqlite" | "althing")
    }

    pub(super) fn is_unix_socket(&self) -> bool {
        let mut hosts = self.hosts.iter().map(|host| decode(&host.name)).chain(self.option("host"));
        self.option("socket").is_some() || hosts.any(|host| Path::new(&host).is_absolute())
    }

    pub(super) fn set_option(&mut self, name: &str, value: impl AsRef<OsStr>) {
        self.remove_option(name);
        let value = percent_encode(value.as_ref().as_encoded_bytes(), ESCAPED_IN_PATH);
        self.options.push(format!("{name}={value}"));
    }

    pub(super) fn remove_option(&mut self, name: &str) {
        self.options.retain(|pair| option_name(pair) != name);
    }

    fn absolute_location(&self) -> String {
        let is_file = self.scheme == "sqlite" && !self.location.starts_with("//");
        match is_file.then(|| std::path::absolute(decode(&self.location))) {
            Some(Ok(path)) => {
                percent_encode(path.as_os_str().as_encoded_bytes(), ESCAPED_IN_PATH).collect()
            }
            _ => self.location.clone(),
        }
    }

    fn format_url(
        &self,
        login: (Option<&str>, Option<&str>),
        location: &str,
        keeps_option: impl Fn(&str) -> bool,
    ) -> String {
        let encode = |part: &str| percent_encode(part.as_bytes(), ESCAPED_IN_LOGIN).to_string();
        let rest = match location.strip_prefix("//") {
            Some(rest) => rest.to_owned(),
            None => format!("/{}", location.trim_start_matches('/')),
        };
        let scheme = &self.scheme;

        let mut url = match (login.0.map(encode), login.1.map(encode)) {
            (None, None) => format!("{scheme}:{location}"),
            (Some(user), None) => format!("{scheme}://{user}@{rest}"),
            (user, Some(secret)) => {
                format!("{scheme}://{}:{secret}@{rest}", user.unwrap_or_default())
            }
        };

        let options = self.options.iter().filter(|pair| keeps_option(&option_name(pair)));
        for (index, pair) in options.enumerate() {
            url.extend([if index == 0 { "?" } else { "&" }, pair]);
        }
        url
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = self.address();
        match &self.name {
            Some(name) => write!(f, "{url} ({} {name})", self.origin),
            None => write!(f, "{url} ({})", self.origin),
        }
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn endpoints_url(list: &str) -> Result<String, String> {
    let lines = list.split(['\n', '\r']).map(trim).filter(|line| !line.starts_with('#'));
    let lines = lines.filter_map(|line| line.split(" #").next()?.split("\t#").next());

    let mut addresses = Vec::new();
    let mut secure = 0;
    for item in lines.flat_map(|line| line.split(',')).map(trim).filter(|item| !item.is_empty()) {
        let (scheme, address) = item.split_once("://").unwrap_or(("http", item));
        match &*scheme.to_lowercase() {
            "http" => {}
            "https" => secure += 1,
            _ => return Err("an endpoint is host:port; for another engine use --engine URL".into()),
        }
        addresses.push(address.trim_end_matches('/'));
    }
    // A password can contain a comma, so the check covers the whole list.
    if list.contains(['@', '?']) {
        return Err("an address has no user, password or options; write host:port".into());
    }
    if let Some(text) = addresses.iter().find(|address| address.parse::<Host>().is_err()) {
        return Err(format!("invalid address `{text}`; write host:port, as in 127.0.0.1:2379"));
    }

    match secure {
        _ if addresses.is_empty() => Err("the list is empty; write host:port".into()),
        0 => Ok(format!("etcd://{}", addresses.join(","))),
        _ if secure == addresses.len() => Ok(format!("etcds://{}", addresses.join(","))),
        _ => Err("only some endpoints start with https://; use one scheme for all".into()),
    }
}

fn option_name(pair: &str) -> String {
    decode(pair.split('=').next().unwrap_or_default().trim()).to_string_lossy().into_owned()
}

fn decode(text: &str) -> OsString {
    OsString::from_vec(percent_decode_str(text).collect())
}
