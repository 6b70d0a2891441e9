//! Parses `--retention`: a duration such as `1h`, a number of revisions, or `all`.

use althing_node::Retention;

use crate::{duration, input};

/// Parses the setting. A number without a unit counts revisions.
pub(super) fn parse(text: &str) -> Result<Retention, String> {
    let expected = || "expected a duration such as 1h, a number of revisions, or `all`".to_owned();
    let normal = input::normalize(text);
    if normal == "all" {
        return Ok(Retention::All);
    }
    if !normal.contains(char::is_alphabetic) {
        let count = normal.parse::<i64>().ok().filter(|count| *count > 0);
        return count.map(Retention::Revisions).ok_or_else(expected);
    }
    duration::parse(text).map(Retention::Time).map_err(|cause| format!("{}: {cause}", expected()))
}

/// Formats the setting in a form that [`parse`] accepts.
pub(super) fn show(retention: Retention) -> String {
    match retention {
        Retention::All => "all".to_owned(),
        Retention::Time(time) => duration::show(time),
        Retention::Revisions(count) => count.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn retentions_are_a_time_a_number_or_all() {
        for (text, retention) in [
            ("1h", Retention::Time(Duration::from_secs(3600))),
            ("90s", Retention::Time(Duration::from_secs(90))),
            ("10000", Retention::Revisions(10_000)),
            ("all", Retention::All),
        ] {
            assert_eq!(parse(text), Ok(retention), "{text}");
            assert_eq!(parse(&show(retention)), Ok(retention), "{text}");
        }
        for text in ["", "0", "0s", "-1", "h", "1.5", "some", "99999999999999999999"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
