//! Parses sizes such as `512MiB` and `2GiB`.

use althing_node::client::WRITE_BYTES_CEILING;
pub(crate) use althing_text::quantities::parse_size as parse;

/// Checks the value of `--max-request-bytes`.
pub(crate) fn write_limit(bytes: u64) -> Result<usize, String> {
    usize::try_from(bytes).ok().filter(|bytes| *bytes <= WRITE_BYTES_CEILING).ok_or_else(|| {
        format!("a write must fit in one log entry; write at most {WRITE_BYTES_CEILING} (15 MiB)")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_a_number_and_a_unit() {
        for (text, bytes) in [
            ("2GiB", 2 << 30),
            ("512 MiB", 512 << 20),
            ("7", 7),
            ("1MB", 1_000_000),
            ("8KiB", 8192),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
        for text in ["", "GiB", "2 5G", "-1", "0", "1,5GiB", "99999999999TiB"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
