//! Who the user of a command is to the cluster: a name, a password that never stands on the command
//! line, and the token that it was exchanged for.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use althing_etcd_client::User;
use clap::Args;
use zeroize::Zeroizing;

use crate::failure::{Failure, Kind};
use crate::input;
use crate::output::printable;

/// As whom to ask.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct UserArguments {
    /// Ask as this user; its password is in ALTHING_PASSWORD or --password-file, or asked for
    /// [env: ALTHING_USER, else ETCDCTL_USER]
    #[arg(
        id = "global-user",
        long = "user",
        global = true,
        value_name = "NAME",
        help_heading = "Global options"
    )]
    user: Option<String>,
    /// The file whose first line is the password of --user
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
    /// Those of the arguments and the environment; none where neither names a user.
    pub(crate) fn find(arguments: &UserArguments) -> Result<Self, Failure> {
        if arguments.user.as_ref().is_some_and(|user| user.contains(':')) {
            return Err(Failure::usage("--user takes a name without a password")
                .cause("whatever stands on the command line is shown to everybody on this machine")
                .hint("put the password into ALTHING_PASSWORD or --password-file FILE"));
        }
        let said = arguments.user.clone().or_else(|| variable("USER"));
        let Some(said) = said else { return Ok(Self::default()) };
        // In etcdctl's variable the password may follow the name.
        let (name, following) = match said.split_once(':') {
            Some((name, password)) => (name.to_owned(), Some(password.to_owned())),
            None => (said, None),
        };
        let name = input::trim(&name).to_owned();
        let password = match &arguments.password_file {
            Some(path) => Some(first_line(path)?),
            None => following.or_else(|| variable("PASSWORD")).map(Zeroizing::new),
        };
        let password = match password {
            Some(password) => password,
            None => ask(&format!("Password of {name}: "), "ALTHING_PASSWORD or --password-file")?,
        };
        Ok(Self(Some(User { name, password })))
    }
}

fn variable(name: &str) -> Option<String> {
    let find = |prefix| input::variable(&format!("{prefix}_{name}"));
    find("ALTHING").or_else(|| find("ETCDCTL"))
}

/// The first line of a file; of the standard input if the file is called `-`.
pub(crate) fn first_line(path: &Path) -> Result<Zeroizing<String>, Failure> {
    let text = input::read_file_or_stdin(path).map(Zeroizing::new).map_err(|error| {
        Failure::usage(format!("cannot read the password in {}", path.display())).cause(error)
    })?;
    Ok(Zeroizing::new(text.lines().next().unwrap_or_default().to_owned()))
}

/// Asks whoever sits at the terminal; where nobody does, says what else to do.
pub(crate) fn ask(question: &str, instead: &str) -> Result<Zeroizing<String>, Failure> {
    if !std::io::stdin().is_terminal() {
        let cause = "there is no terminal on which to ask for it";
        return Err(Failure::usage("a password is missing")
            .cause(cause)
            .hint(format!("name it in {instead}")));
    }
    let typed = rpassword::prompt_password(printable(question.as_bytes()));
    let unreadable = |error| Failure::new(Kind::Other, "cannot read the password").cause(error);
    typed.map(Zeroizing::new).map_err(unreadable)
}
