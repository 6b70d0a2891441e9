//! Reads the hosts of `--sshlogin` and `--sshloginfile`.

use std::fs::File;
use std::io::{self, Read};
use std::num::NonZero;
use std::path::Path;

use althing_text::{Records, Separator};

use crate::Invalid;

const SSH_OPTIONS: [&str; 5] = [
    // Many hosts cannot share one terminal for their prompts.
    "-oBatchMode=yes",
    // A user's configuration for interactive logins must stay out of the stream.
    "-T",
    "-oRemoteCommand=none",
    // This ends `ssh` if both this process and the network are gone.
    "-oServerAliveInterval=30",
    // A new master connection would end the user's other sessions when it ends. An existing one is
    // still used.
    "-oControlMaster=no",
];

/// The way to one machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    pub(super) name: String,
    pub cores: Option<u32>,
    /// The program and the arguments that run `sh` there.
    pub(super) command: Vec<String>,
    /// Whether it is a node of Slurm, which as a rule sees this machine's files.
    pub(super) is_node: bool,
}

#[derive(Debug)]
pub struct Logins {
    pub remote: Vec<Login>,
    /// Whether `:` names this machine, and the number of cores before it.
    pub own: Option<Option<u32>>,
    ssh: Vec<String>,
}

impl Logins {
    /// `ssh` replaces that program, and can have arguments.
    pub fn new(ssh: Option<&str>) -> Result<Self, Invalid> {
        let ssh = shlex::split(ssh.unwrap_or("ssh")).filter(|words| !words.is_empty());
        let ssh = ssh.ok_or_else(|| Invalid::new("--ssh is empty, or has an unclosed quote"))?;
        Ok(Self { remote: Vec::new(), own: None, ssh })
    }

    /// Adds the hosts between commas or on lines.
    pub fn add_list(&mut self, list: &str) -> Result<(), Invalid> {
        let mut entries =
            list.split([',', '\n']).map(str::trim).filter(|entry| !entry.is_empty()).peekable();
        entries.peek().ok_or_else(|| Invalid::new("-S names no host"))?;
        entries.try_for_each(|entry| {
            if entry == ".." { self.add_file(Path::new(entry)) } else { self.add(entry) }
        })
    }

    /// Adds the hosts of a file, in which `#` starts a comment.
    pub fn add_file(&mut self, path: &Path) -> Result<(), Invalid> {
        let usual = std::env::home_dir().unwrap_or_default().join(".parallel/sshloginfile");
        let path = if path == ".." { &usual } else { path };
        let unreadable = |error| Invalid::new(format!("cannot read {path:?}")).cause(error);
        let file: Box<dyn Read> = if path == crate::inputs::STDIN {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(path).map_err(unreadable)?)
        };

        let mut is_empty = true;
        for (index, line) in Records::new(file, Separator::Line).enumerate() {
            let line = String::from_utf8_lossy(&line.map_err(unreadable)?).into_owned();
            let entries =
                line.split('#').take(1).flat_map(|entries| entries.split(',')).map(str::trim);
            for entry in entries.filter(|entry| !entry.is_empty()) {
                self.add(entry).map_err(|invalid| {
                    invalid.cause(format!("it is in line {} of {path:?}", index + 1))
                })?;
                is_empty = false;
            }
        }

        if is_empty { Err(Invalid::new(format!("{path:?} names no host"))) } else { Ok(()) }
    }

    fn add(&mut self, entry: &str) -> Result<(), Invalid> {
        let invalid = || {
            // GNU parallel takes a password before the `@`.
            let has_password = |(user, _): &(&str, &str)| user.contains(':');
            let masked =
                entry.rsplit_once('@').filter(has_password).map(|(_, host)| format!("***@{host}"));
            Invalid::new(format!("{:?} is no host", masked.as_deref().unwrap_or(entry))).hint(
                "write [CORES/][USER@]HOST[:PORT], with commas between hosts; `:` is this machine",
            )
        };

        let counted =
            entry.split_once('/').and_then(|(count, rest)| Some((count.parse().ok()?, rest)));
        let cores = counted.map(|(count, _)| NonZero::get(count));
        let mut words =
            shlex::split(counted.map_or(entry, |(_, rest)| rest)).ok_or_else(invalid)?;
        let target = words.pop().ok_or_else(invalid)?;

        if target == ":" && words.is_empty() {
            self.own = Some(cores);
            return Ok(());
        }

        let (host, port) = parse_host_and_port(&target).ok_or_else(invalid)?;
        let mut command = if words.is_empty() { self.ssh.clone() } else { words.clone() };
        let is_ssh = |word: &String| Path::new(word).ends_with("ssh");
        if !words.first().is_none_or(is_ssh) {
            return Err(invalid());
        }

        if is_ssh(&command[0]) {
            command.extend(SSH_OPTIONS.map(String::from));
        }
        command.extend(
            port.map(|port| format!("-p{port}")).into_iter().chain([host, "sh".to_owned()]),
        );

        if self.remote.iter().all(|known| known.command != command) {
            let is_taken = self.remote.iter().any(|known| known.name == target);
            let name =
                if is_taken { format!("{target}#{}", self.remote.len() + 1) } else { target };
            self.remote.push(Login { name, cores, command, is_node: false });
        }
        Ok(())
    }
}

/// Accepts only names that mean nothing to a shell, because `ProxyCommand` passes them to one.
fn parse_host_and_port(target: &str) -> Option<(String, Option<u16>)> {
    let (user, place) = target.split_at(target.rfind('@').map_or(0, |at| at + 1));
    let (host, port) = match place.rsplit_once(':') {
        Some((host, port)) if host.ends_with(']') || !host.contains(':') => {
            (host, Some(port.parse().ok()?))
        }
        _ => (place, None),
    };

    let host = host.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')).unwrap_or(host);
    let is_plain = |text: &str, signs: &str| {
        !text.starts_with(['-', '@'])
            && text.chars().all(|letter| letter.is_alphanumeric() || signs.contains(letter))
    };
    (is_plain(user, "._-+@") && is_plain(host, "._-+:%") && !host.is_empty())
        .then(|| (format!("{user}{host}"), port))
}

#[test]
fn a_host_is_never_an_option_or_code() {
    let mut logins = Logins::new(Some("rsh -x")).expect("a command");
    logins.add_list("a, 8/me@b:2222,[::1]:22,fe80::1,a,2/:").expect("hosts");
    let found = Vec::from_iter(logins.remote.iter().map(|login| login.command[2..].join(" ")));
    assert_eq!(found, ["a sh", "-p2222 me@b sh", "-p22 ::1 sh", "fe80::1 sh"]);
    assert_eq!((logins.remote[1].cores, logins.own), (Some(8), Some(Some(2))));
    for entry in
        ["-oProxyCommand=x", "me@-a", "a;b", "$(a)", "a b", "0/a", "a:b", "", "me:secret@a"]
    {
        assert!(!logins.add_list(entry).expect_err(entry).message.contains("secret"));
    }
}
