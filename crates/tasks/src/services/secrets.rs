//! Keeps the headers of a saga out of what operators see. A service can quote them in its answer.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use reqwest::Url;
use serde_json::value::RawValue;

use super::headers::Headers;
use super::record::Record;
use super::store::OPEN_PREFIX;

pub(super) const MASK: &str = "***";
/// A shorter value is no secret, and hiding it would garble a text.
const SECRET_BYTES_MIN: usize = 6;
/// A header with one of these in its name is a credential. The value of another, such as a tenant's
/// name, can be a true part of a result.
const CREDENTIAL_WORDS: [&str; 8] =
    ["authorization", "cookie", "token", "secret", "password", "signature", "api-key", "apikey"];

/// Returns what operators may see of a stored value, if that differs from it.
pub fn entry_without_secrets(key: &str, value: &[u8]) -> Option<Vec<u8>> {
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

/// Masks all headers, the password and the query of a request in the text of its response.
pub(super) fn text_without_secrets(text: &str, url: &Url, headers: &Headers) -> String {
    let query = url.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    let of_url = query.map(|(_, value)| value).chain(url.password());
    let of_url =
        of_url.flat_map(|value| [value.into(), percent_decode_str(value).decode_utf8_lossy()]);
    let words =
        headers.0.values().flat_map(|value| value.split([' ', ';', '=', ','])).map(Into::into);
    let secrets = Vec::from_iter(of_url.chain(words));

    // Letters and digits stay the same in every escaped form, as in a URL or in HTML.
    let pieces =
        secrets.iter().flat_map(|secret| secret.split(|letter: char| !letter.is_alphanumeric()));
    secrets.iter().map(|secret| &**secret).chain(pieces).fold(text.to_owned(), mask)
}

impl Record {
    /// Later steps get the results as they are.
    pub(super) fn results_without_secrets(&self) -> BTreeMap<usize, Box<RawValue>> {
        let is_credential = |name: &str| CREDENTIAL_WORDS.iter().any(|word| name.contains(word));
        let headers = self.branches().iter().flat_map(|branch| &branch.headers.0);
        let credentials = headers.filter(|(name, _)| is_credential(name));
        // The scheme, such as `Bearer`, is no secret.
        let mut secrets = Vec::from_iter(credentials.flat_map(|(_, value)| {
            value.split(';').filter_map(|part| part.trim().rsplit(' ').next())
        }));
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

fn mask(text: String, secret: &str) -> String {
    if secret.len() < SECRET_BYTES_MIN {
        return text;
    }
    let in_json = secret.replace('\\', r"\\").replace('"', r#"\""#);
    let forms = [in_json.replace('/', r"\/"), in_json, secret.to_owned()];
    forms.iter().fold(text, |text, form| text.replace(form, MASK))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_masked_in_any_escaped_form() {
        let url = "http://bank/".parse().expect("a URL");
        let headers = Headers([("key".to_owned(), "hunter2/hunter3+4=".to_owned())].into());
        for quoted in
            ["hunter2%2Fhunter3%2B4%3D", "hunter2&#x2F;hunter3+4=", r"hunter2\/hunter3\u002B4="]
        {
            let shown = text_without_secrets(&format!("bad key {quoted}"), &url, &headers);
            assert!(shown.starts_with("bad key ***") && !shown.contains("hunter"), "{shown}");
        }
    }
}
