//! Decides who may send a request.
//!
//! - The `Host` is `localhost`, an IP address or the public name. A page that points its own DNS
//!   name at the console (DNS rebinding) therefore reads nothing.
//! - The token arrives once, in the sign-in form or the printed address, and then in a cookie.
//! - A write comes from the console's own pages, which a browser says in `Sec-Fetch-Site` or
//!   `Origin`.

use std::net::SocketAddr;

use althing::{Error, ErrorKind};
use althing_text::{host_name, is_addressed_to};
use http::header::{COOKIE, HOST, ORIGIN};
use http::{HeaderMap, HeaderName, Uri};

use crate::Settings;
use crate::token::Token;

const COOKIE_SECONDS: u32 = 30 * 24 * 3600;

pub(crate) struct Access {
    token: Token,
    is_token_random: bool,
    /// The port is part of each cookie's name, because all ports of a host share their cookies.
    port: u16,
    public: Address,
    has_tls: bool,
    user_header: Option<HeaderName>,
}

/// Where viewers find the console.
struct Address {
    is_https: bool,
    /// In lower case, and without a default port.
    authority: String,
    /// Empty, or a path without a slash at its end.
    prefix: String,
}

/// Fails if others could reach the console, and read its token on the network or in a log.
pub(crate) fn check_exposure(address: SocketAddr, settings: &Settings) -> Result<(), Error> {
    let public = settings.public_url.as_deref().map(Address::parse).transpose()?;
    let refuse = |message: &str, hint| Err(Error::new(ErrorKind::Input, message).with_hint(hint));
    if address.ip().is_loopback() && public.is_none() {
        Ok(())
    } else if !public.map_or_else(|| settings.tls.is_some(), |it| it.is_https) {
        refuse(
            "a console beyond loopback or behind a proxy needs HTTPS",
            "pass --tls-cert and --tls-key, or --public-url https://NAME behind a proxy; \
             `ssh -L` needs neither",
        )
    } else if settings.token.is_none() {
        refuse(
            "a console beyond loopback needs a token that is not printed",
            "run `openssl rand -hex 32 > token`, and pass --token-file token",
        )
    } else {
        Ok(())
    }
}

impl Access {
    pub(crate) fn new(address: SocketAddr, settings: &Settings) -> Result<Self, Error> {
        let random = || format!("{:032x}", rand::random::<u128>());
        let token = Token::new(settings.token.clone().unwrap_or_else(random))?;
        let has_tls = settings.tls.is_some();
        let port = address.port();
        let public = match &settings.public_url {
            Some(url) => Address::parse(url)?,
            None if address.ip().is_unspecified() => {
                Address::of(has_tls, format!("localhost:{port}"))
            }
            None => Address::of(has_tls, address.to_string()),
        };
        let user_header = settings.user_header.as_deref().map(|it| it.trim().parse()).transpose();
        let user_header = user_header.map_err(|_| {
            Error::new(ErrorKind::Input, "the user's header is invalid")
                .with_hint("write only its name, such as X-Forwarded-User")
        })?;
        Ok(Self {
            token,
            is_token_random: settings.token.is_none(),
            port,
            public,
            has_tls,
            user_header,
        })
    }

    pub(crate) fn url(&self) -> String {
        let query = self.is_token_random.then(|| format!("?token={}", self.token.0));
        format!("{}{}/{}", self.public.origin(), self.public.prefix, query.unwrap_or_default())
    }

    /// Returns the start of every link.
    pub(crate) fn prefix(&self) -> &str {
        &self.public.prefix
    }

    /// Returns a path without the prefix and the first slash. A proxy may have removed the prefix.
    /// The prefix alone is the overview, unless it can be the name of a page.
    pub(crate) fn route<'a>(&self, path: &'a str) -> &'a str {
        let can_be_page = path.strip_prefix('/').is_some_and(is_plain_route);
        let rest = path
            .strip_prefix(self.prefix())
            .filter(|it| it.is_empty() && !can_be_page || it.starts_with('/'));
        let rest = rest.unwrap_or(path);
        rest.strip_prefix('/').unwrap_or(rest)
    }

    pub(crate) fn is_own_host(&self, uri: &Uri, headers: &HeaderMap) -> bool {
        let public = host_name(self.public.authority.as_bytes());
        headers.contains_key(HOST)
            && is_addressed_to(uri, headers, |name| public.as_deref() == Some(name))
    }

    /// Returns who a login proxy says the viewer is. Fails with the header's name if it does not.
    pub(crate) fn user(&self, headers: &HeaderMap) -> Result<Option<String>, &HeaderName> {
        let Some(name) = &self.user_header else { return Ok(None) };
        match Vec::from_iter(headers.get_all(name))[..] {
            [user] if !user.is_empty() => {
                Ok(Some(String::from_utf8_lossy(user.as_bytes()).into_owned()))
            }
            _ => Err(name),
        }
    }

    pub(crate) fn is_token(&self, text: &str) -> bool {
        // A plus sign in an address arrives as a space.
        self.token.is(&text.replace(' ', "+"))
    }

    pub(crate) fn has_token(&self, headers: &HeaderMap) -> bool {
        self.token.is_borne_by(headers)
            || self.cookies(headers, "token").any(|it| self.is_token(it))
    }

    pub(crate) fn is_own_origin(&self, headers: &HeaderMap) -> bool {
        let is_own = |origin: &str| {
            let scheme = if self.has_tls { "https://" } else { "http://" };
            origin == self.public.origin()
                || origin.strip_prefix(scheme).is_some_and(|it| Some(it) == header(headers, "host"))
        };
        match (header(headers, "sec-fetch-site"), header(headers, ORIGIN.as_str())) {
            (Some("same-origin"), None) => true,
            (Some("same-origin") | None, Some(origin)) => is_own(origin),
            _ => false,
        }
    }

    /// Returns the values of this console's cookie `name`.
    pub(crate) fn cookies<'a>(
        &self,
        headers: &'a HeaderMap,
        name: &str,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let start = format!("althing_{name}_{}=", self.port);
        // Another program's cookie can have bytes that are not ASCII.
        let cookies =
            headers.get_all(COOKIE).iter().flat_map(|it| it.as_bytes().split(|it| *it == b';'));
        cookies.filter_map(move |it| str::from_utf8(it).ok()?.trim().strip_prefix(&start))
    }

    /// Returns the header that sets a cookie to a value without special characters.
    pub(crate) fn set_cookie(&self, name: &str, value: &str) -> String {
        let path = if self.prefix().is_empty() { "/" } else { self.prefix() };
        let secure = if self.public.is_https { "; Secure" } else { "" };
        format!(
            "althing_{name}_{}={value}; Path={path}; Max-Age={COOKIE_SECONDS}; HttpOnly; \
             SameSite=Lax{secure}",
            self.port
        )
    }

    pub(crate) fn set_token_cookie(&self) -> String {
        self.set_cookie("token", &self.token.0)
    }
}

impl Address {
    const fn of(is_https: bool, authority: String) -> Self {
        Self { is_https, authority, prefix: String::new() }
    }

    fn parse(text: &str) -> Result<Self, Error> {
        let parse = || {
            let uri: Uri = text.trim().parse().ok().filter(|_| !text.contains(['?', '#']))?;
            let is_https =
                uri.scheme_str().filter(|it| matches!(*it, "http" | "https"))? == "https";
            let authority = uri
                .authority()
                .filter(|it| !it.as_str().contains('@'))?
                .as_str()
                .to_ascii_lowercase();
            let authority = authority.strip_suffix(":443").unwrap_or(&authority).to_owned();
            let prefix = uri.path().trim_end_matches('/').to_owned();
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-_.~%@+=:".contains(&byte);
            (prefix.bytes().all(is_plain) && !prefix.contains("//")).then_some(Self {
                is_https,
                authority,
                prefix,
            })
        };
        parse().ok_or_else(|| {
            Error::new(ErrorKind::Input, "the public URL is invalid")
                .with_hint("write https://HOST or https://HOST/PATH, without a user or a query")
        })
    }

    fn origin(&self) -> String {
        format!("{}://{}", if self.is_https { "https" } else { "http" }, self.authority)
    }
}

pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|it| it.to_str().unwrap_or_default())
}

/// Links repeat the route, and with other characters they could lead to another site.
pub(crate) fn is_plain_route(route: &str) -> bool {
    route.bytes().all(|it| it.is_ascii_lowercase() || b".-".contains(&it))
}
