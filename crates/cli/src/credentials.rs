//! Reads a password from a file or the terminal. It is never a command-line argument.

use std::io::IsTerminal as _;
use std::path::Path;

use zeroize::Zeroizing;

use crate::failure::{Failure, Kind};
use crate::input;
use crate::output::printable;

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
