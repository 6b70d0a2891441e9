//! Removes passwords and private keys from text that an error repeats.

/// Hides a private key, the password of a URL, and everything after an option such as `password=`.
pub(crate) fn redact(text: &str) -> String {
    if text.contains("PRIVATE KEY-") {
        return "(a private key)".to_owned();
    }
    let lower = text.to_ascii_lowercase();
    let options = ["password=", "passwd=", "pwd=", "secret=", "token="];
    let option = options.iter().filter_map(|name| Some(lower.find(name)? + name.len())).min();
    // A password can contain any character, so it extends to the last `@`.
    let login = text.find("://").map(|at| at + 3).zip(text.rfind('@'));
    let login =
        login.filter(|(start, end)| text.get(*start..*end).is_some_and(|it| it.contains(':')));
    match (login, option) {
        (None, None) => text.to_owned(),
        (None, Some(at)) => format!("{}***", &text[..at]),
        (Some((start, _)), Some(at)) => format!("{}***", &text[..start.min(at)]),
        (Some((start, end)), None) => format!("{}***{}", &text[..start], &text[end..]),
    }
}

/// Extends [`redact`] to `user:password@host` without a scheme. Ordinary keys can have that form,
/// so this is only for invalid values.
pub(crate) fn redact_login(text: &str) -> String {
    let text = redact(text);
    match text.rsplit_once('@') {
        Some((login, host)) if login.contains(':') && !login.contains("://") => {
            format!("***@{host}")
        }
        _ => text,
    }
}

/// Redacts each argument and variable of this process that a message repeats. A secret can land
/// in any option by mistake, for example a key in place of its file name.
pub(crate) fn redact_argument_and_env_secrets(message: &str) -> String {
    let variables = std::env::vars_os().map(|(_, value)| value);
    let mut message = message.to_owned();
    for given in std::env::args_os().chain(variables) {
        let given = given.to_string_lossy();
        let after_name = given.split_once('=').map(|(_, value)| value);
        for value in [&*given].into_iter().chain(after_name).map(str::trim) {
            let redacted = redact(value);
            if redacted != value {
                message = message.replace(value, &redacted);
            }
        }
    }
    message
}
