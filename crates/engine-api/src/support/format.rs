//! The format numbers of what Althing stores in an engine.

use std::fmt::Display;

use crate::{Error, ErrorKind};

/// Starts a JSON object that states its format.
const JSON_START: &str = r#"{"format":"#;

/// One kind of stored thing, with the format that this version writes.
#[derive(Clone, Copy, Debug)]
pub struct Format {
    /// Names the kind in an error, as in `the job`.
    pub subject: &'static str,
    /// It rises with each change that an earlier reader would misread.
    pub number: u32,
}

impl Format {
    /// The format of whatever states none.
    pub const FIRST: u32 = 1;

    /// Refuses the thing `name` if its format `found` is newer than this one.
    pub fn check(self, name: impl Display, found: u32) -> Result<(), Error> {
        let Self { subject, number } = self;
        if found <= number {
            return Ok(());
        }
        let message = format!(
            "{subject} `{name}` has format {found}, and this Althing reads up to format {number}"
        );
        Err(Error::new(ErrorKind::Server, message).with_hint("upgrade Althing"))
    }

    /// Like [`Self::check`], for the JSON that [`Self::mark`] has returned. Returns its format.
    pub fn check_json(self, name: impl Display, json: &[u8]) -> Result<u32, Error> {
        let rest = json.strip_prefix(JSON_START.as_bytes()).unwrap_or_default();
        let digits = rest.split(|byte| !byte.is_ascii_digit()).next().unwrap_or_default();
        let found = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        let found = found.unwrap_or(Self::FIRST);
        self.check(name, found).map(|()| found)
    }

    /// Makes the number the first field of a JSON object that has other fields.
    pub fn mark(self, mut object: Vec<u8>) -> Vec<u8> {
        assert!(object.starts_with(b"{\""), "only an object with fields can state its format");
        object.splice(..1, format!("{JSON_START}{},", self.number).into_bytes());
        object
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: Format = Format { subject: "the job", number: 2 };

    #[test]
    fn only_a_newer_format_is_refused() {
        let json = br#"{"id":7}"#;
        let marked = |number| Format { number, ..JOB }.mark(json.to_vec());
        assert_eq!(marked(2), br#"{"format":2,"id":7}"#);
        assert_eq!(JOB.check_json("a", json).ok(), Some(Format::FIRST));
        assert_eq!(JOB.check_json("a", &marked(2)).ok(), Some(2));

        let error = JOB.check_json("a", &marked(13)).expect_err("it is newer");
        assert!(error.message().starts_with("the job `a` has format 13,"), "{error}");
    }
}
