//! Validates the name prefix of tables and routines.

use althing_engine_api::EngineUrl;
use althing_engine_api::{Error, ErrorKind};

/// The prefix of a URL without that option.
pub(crate) const DEFAULT_PREFIX: &str = "althing";

/// Removes and validates the URL option `prefix`, with which all table and routine names start.
pub(crate) fn take_prefix(url: &mut EngineUrl) -> Result<String, Error> {
    let prefix = url.take("prefix").unwrap_or_else(|| DEFAULT_PREFIX.to_owned());
    check_prefix(&prefix).map(|()| prefix)
}

pub(crate) fn check_prefix(prefix: &str) -> Result<(), Error> {
    const BYTES_MAX: usize = 32;
    let is_word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    let begins_well = prefix.starts_with(|first: char| first.is_ascii_lowercase());
    if !begins_well || prefix.len() > BYTES_MAX || !prefix.bytes().all(is_word) {
        let message = format!("invalid value `{prefix}` for the URL option `prefix`");
        let hint = "use 1 to 32 characters of a-z, 0-9 and _, starting with a letter";
        return Err(Error::new(ErrorKind::Input, message).with_hint(hint));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_a_plain_word() {
        let read =
            |text: &str| take_prefix(&mut format!("mysql://db?prefix={text}").parse().expect(text));
        assert_eq!(read("app_1").expect("a valid prefix"), "app_1");
        for bad in ["", "1a", "A", "a-b", "a%27", "a%20b", &"a".repeat(33)] {
            assert_eq!(read(bad).expect_err(bad).kind(), ErrorKind::Input);
        }
        assert_eq!(
            take_prefix(&mut "mysql://db".parse().expect("a URL")).expect("the default prefix"),
            "althing"
        );
    }
}
