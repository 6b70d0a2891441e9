//! Keeps the headers of a saga out of what operators see. A service can quote them in its answer.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use reqwest::Url;
use serde_json::value::RawValue;

use super::headers::Headers;
use super::record::Record;
use super::starts::is_stored_start;
use super::store::OPEN_PREFIX;

pub(super) const MASK: &str = "***";
/// A shorter value is no secret, and hiding it would garble a text.
const SECRET_BYTES_MIN: usize = 6;
/// That of a character of four bytes, as in `%F0%9F%94%91`.
const ESCAPE_BYTES_MAX: usize = 12;
/// A header with one of these in its name is a credential. The value of another, such as a tenant's
/// name, can be a true part of a result.
const CREDENTIAL_WORDS: [&str; 8] =
    ["authorization", "cookie", "token", "secret", "password", "signature", "api-key", "apikey"];

/// Returns what operators may see of a stored value, if that differs from it.
pub fn entry_without_secrets(key: &str, value: &[u8]) -> Option<Vec<u8>> {
    if is_stored_start(key, value) {
        return Some(MASK.into());
    }

    let (_, id) = key.split_once(OPEN_PREFIX)?;
    let mut record = Record::decode(id, value).ok()?;
    if record.branches().iter().all(|branch| branch.headers.is_empty()) {
        return None;
    }

    record.results = record.results_without_secrets();
    for branch in record.branches_mut() {
        branch.headers.0.values_mut().for_each(|value| MASK.clone_into(value));
    }
    Some(record.encode())
}

/// Masks all headers, the password and the query of a request in a text of its service. A task has
/// no URL.
pub(super) fn text_without_secrets(text: &str, url: Option<&Url>, headers: &Headers) -> String {
    let query = url.and_then(Url::query).unwrap_or_default().split('&');
    let values = query.map(|part| part.split_once('=').map_or(part, |(_, value)| value));
    let of_url = values.chain(url.and_then(Url::password));
    let of_url =
        of_url.flat_map(|value| [value.into(), percent_decode_str(value).decode_utf8_lossy()]);
    let text = of_url.fold(text.to_owned(), |text, secret| mask(text, &secret));

    let words = headers.0.values().flat_map(|value| value.split([' ', ';', '=', ',']));
    words.fold(text, mask)
}

impl Record {
    /// Later steps get the results as they are.
    pub(super) fn results_without_secrets(&self) -> BTreeMap<usize, Box<RawValue>> {
        let headers = self.branches().iter().flat_map(|branch| &branch.headers.0);
        let mut secrets = Vec::from_iter(headers.flat_map(|(name, value)| secrets_in(name, value)));
        secrets.sort_unstable();
        secrets.dedup();
        if secrets.is_empty() {
            return self.results.clone();
        }

        let shown = |result: &RawValue| {
            let masked =
                secrets.iter().fold(result.get().to_owned(), |text, secret| mask(text, secret));
            // The secret can have been a number.
            RawValue::from_string(masked).unwrap_or_else(|_| super::body::to_raw_json(&MASK.into()))
        };
        self.results.iter().map(|(step, result)| (*step, shown(result))).collect()
    }
}

/// A scheme, such as `Bearer`, is no secret. Nor is a cookie's name, which a result can have as the
/// name of a field.
fn secrets_in<'a>(header: &str, value: &'a str) -> Vec<&'a str> {
    let header = header.replace('_', "-");
    if !CREDENTIAL_WORDS.iter().any(|word| header.contains(word)) {
        return Vec::new();
    }

    let secret = |part: &'a str| match part.split_once('=') {
        Some((_, value)) if header == "cookie" => Some(value.trim_matches('"')),
        _ => part.rsplit(' ').next(),
    };
    value.split(';').map(str::trim).filter_map(secret).collect()
}

/// Letters and digits stay the same in every escaped form, as in a URL, in JSON or in HTML. So it
/// looks for those, with room for an escape in place of each other character.
fn mask(text: String, secret: &str) -> String {
    if secret.len() < SECRET_BYTES_MIN {
        return text;
    }
    let text = text.replace(secret, MASK);

    let is_symbol = |letter: char| !letter.is_ascii_alphanumeric();
    let pieces = Vec::from_iter(secret.trim_matches(is_symbol).split(is_symbol));
    if pieces.concat().len() < SECRET_BYTES_MIN {
        return text;
    }

    let mut masked = String::new();
    let mut rest = &*text;
    while let Some((before, after)) = rest.split_once(pieces[0]) {
        masked.push_str(before);
        let end = skip_pieces(after, &pieces[1..]);
        masked.push_str(if end.is_some() { MASK } else { pieces[0] });
        rest = end.unwrap_or(after);
    }
    masked + rest
}

/// Returns the text after these pieces, if it starts with them and their escapes.
fn skip_pieces<'a>(mut text: &'a str, pieces: &[&str]) -> Option<&'a str> {
    let mut gap = 0;
    for piece in pieces {
        gap += ESCAPE_BYTES_MAX;
        if !piece.is_empty() {
            let near = &text[..text.floor_char_boundary(gap + piece.len())];
            text = &text[near.find(piece)? + piece.len()..];
            gap = 0;
        }
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_values_of_credentials_are_secret() {
        assert_eq!(secrets_in("cookie", r#"sid=abc==; theme="dark""#), ["abc==", "dark"]);
        assert_eq!(secrets_in("authorization", "Basic abc=="), ["abc=="]);
        assert_eq!(secrets_in("x_api_key", "abc"), ["abc"]);
        assert!(secrets_in("x-tenant", "abc").is_empty());
    }

    #[test]
    fn a_secret_is_masked_in_any_escaped_form() {
        let headers = Headers([("key".to_owned(), "hun/ter//2+x=".to_owned())].into());
        for quoted in
            ["hun%2Fter%2F%2F2%2Bx%3D", "hun&#x2F;ter&#x2F;&#x2F;2+x=", r"hun\/ter\/\/2\u002Bx="]
        {
            let shown = text_without_secrets(&format!("bad key {quoted}"), None, &headers);
            assert!(shown.starts_with("bad key ***") && !shown.contains("ter"), "{shown}");
        }
    }
}
