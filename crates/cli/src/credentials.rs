//! Finds the user name and password of a command. The password is never a command-line argument.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use althing_etcd_client::User;
use clap::Args;
use zeroize::Zeroizing;

use crate::failure::{Failure, Kind};
use crate::input;
use crate::output::printable;

/// The global authentication flags.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct UserArguments {
    /// Authenticate as this user; may prompt for the password
    #[arg(
        id = "global-user",
        long = "user",
        global = true,
        value_name = "NAME",
        help_heading = "Global options"
    )]
    user: Option<String>,
    /// Read the password of --user from the first line of this file
    #[arg(
        id = "global-password-file",
        long = "password-file",
        global = true,
        value_name = "FILE",
        help_heading = "Global options"
    )]
    password_file: Option<PathBuf>,
}

/// The user to authenticate as, if there is one.
#[derive(Debug, Default)]
pub(crate) struct Credentials(pub(crate) Option<User>);

impl Credentials {
    /// Reads the credentials from the flags and the environment. Prompts for a missing password.
    pub(crate) fn read_or_prompt(arguments: &UserArguments) -> Result<Self, Failure> {
        if arguments.user.as_ref().is_some_and(|user| user.contains(':')) {
            return Err(Failure::usage("--user takes a name without a password")
                .cause("other users of this machine can read the command line")
                .hint("put the password into ALTHING_PASSWORD or --password-file FILE"));
        }
        let login = arguments.user.clone().or_else(|| althing_or_etcdctl_variable("USER"));
        let Some(login) = login else { return Ok(Self::default()) };
        // `ETCDCTL_USER` can be `name:password`.
        let (name, inline_password) = match login.split_once(':') {
            Some((name, password)) => (name.to_owned(), Some(password.to_owned())),
            None => (login, None),
        };
        let name = input::trim(&name).to_owned();
        let password = match &arguments.password_file {
            Some(path) => Some(read_password_file(path)?),
            None => inline_password
                .or_else(|| althing_or_etcdctl_variable("PASSWORD"))
                .map(Zeroizing::new),
        };
        let password = match password {
            Some(password) => password,
            None => prompt_password(
                &format!("Password of {name}: "),
                "ALTHING_PASSWORD or --password-file",
            )?,
        };
        Ok(Self(Some(User { name, password })))
    }
}

fn althing_or_etcdctl_variable(name: &str) -> Option<String> {
    let find = |prefix| input::non_blank_env_variable(&format!("{prefix}_{name}"));
    find("ALTHING").or_else(|| find("ETCDCTL"))
}

/// Returns the first line of a file, or of standard input if the path is `-`.
pub(crate) fn read_password_file(path: &Path) -> Result<Zeroizing<String>, Failure> {
    let text = input::read_file_or_stdin(path).map(Zeroizing::new).map_err(|error| {
        Failure::usage(format!("cannot read the password in {}", path.display())).cause(error)
    })?;
    Ok(Zeroizing::new(text.lines().next().unwrap_or_default().to_owned()))
}

/// Prompts for a password. Without a terminal, fails with a hint that names `alternative`.
pub(crate) fn prompt_password(
    prompt: &str,
    alternative: &str,
) -> Result<Zeroizing<String>, Failure> {
    if !std::io::stdin().is_terminal() {
        let cause = "cannot prompt for it without a terminal";
        return Err(Failure::usage("a password is missing")
            .cause(cause)
            .hint(format!("pass it with {alternative}")));
    }
    let typed = rpassword::prompt_password(printable(prompt.as_bytes()));
    let unreadable = |error| Failure::new(Kind::Other, "cannot read the password").cause(error);
    typed.map(Zeroizing::new).map_err(unreadable)
}
