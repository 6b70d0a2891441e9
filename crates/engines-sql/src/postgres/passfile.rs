//! libpq's password file, whose lines are `host:port:database:user:password`.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Once;

use althing_engine_api::EngineUrl;
use althing_engine_api::support::logging;
use tokio_postgres::Config;
use tokio_postgres::config::Host;

use super::config::DEFAULT_PORT;

const BYTES_MAX: u64 = 1 << 20;
/// The folders of the sockets that count as `localhost`. libpq has one, which its build chooses.
const DEFAULT_SOCKETS: [&str; 3] = ["/tmp", "/run/postgresql", "/var/run/postgresql"];

#[derive(Clone)]
pub(super) struct Passfile(PathBuf);

impl Passfile {
    pub(super) fn from_url(url: &mut EngineUrl) -> Option<Self> {
        let named = url.take("passfile").map(Into::into).or_else(|| std::env::var_os("PGPASSFILE"));
        let named = named.filter(|it| !it.is_empty()).map(PathBuf::from);
        named.or_else(|| Some(std::env::home_dir()?.join(".pgpass"))).map(Self)
    }

    /// Reads the file anew. As in libpq, one that cannot be used has no password.
    pub(super) async fn find(&self, config: &Config) -> Option<String> {
        static WARNING: Once = Once::new();
        let file = self.clone();
        let text = althing_spawn::blocking_task(move || file.read()).await.ok()?;
        let warn = |error: &io::Error| {
            WARNING.call_once(
                || logging::warn!(path = ?self.0, %error, "the password file is ignored"),
            );
        };
        let text = text.inspect_err(warn).ok()?;
        let hosts = match &config.get_hosts()[0] {
            Host::Tcp(name) => vec![name.as_str()],
            Host::Unix(folder) => {
                let is_default = DEFAULT_SOCKETS.iter().any(|it| folder == *it);
                folder.to_str().into_iter().chain(is_default.then_some("localhost")).collect()
            }
        };
        let port = config.get_ports().first().unwrap_or(&DEFAULT_PORT).to_string();
        let own_user = std::env::var("USER").or_else(|_| std::env::var("LOGNAME")).ok();
        let user = config.get_user().or(own_user.as_deref()).unwrap_or_default();
        let database = config.get_dbname().unwrap_or(user);
        text.lines().find_map(|line| {
            hosts.iter().find_map(|host| password_in(line, [host, &port, database, user]))
        })
    }

    fn read(&self) -> io::Result<String> {
        let found = self.0.metadata().ok().filter(std::fs::Metadata::is_file);
        let Some(found) = found else { return Ok(String::new()) };
        if found.mode() & 0o077 != 0 {
            return Err(io::Error::other("others have access to it; run `chmod 600` on it"));
        }
        althing_text::read_text(std::fs::File::open(&self.0)?, BYTES_MAX)
    }
}

fn password_in(line: &str, wanted: [&str; 4]) -> Option<String> {
    let mut rest = line;
    for value in wanted {
        let (field, after) = split_field(rest);
        rest = after.filter(|_| rest.starts_with("*:") || field == value)?;
    }
    Some(split_field(rest).0)
}

/// Returns the first field without its escapes, and what follows its colon.
fn split_field(text: &str) -> (String, Option<&str>) {
    let mut field = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            ':' => return (field, Some(characters.as_str())),
            '\\' => field.push(characters.next().unwrap_or(character)),
            _ => field.push(character),
        }
    }
    (field, None)
}
