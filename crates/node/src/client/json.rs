//! Parses the JSON form of a request message.

use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use tonic::Status;

/// Parses a message. An empty body is the default message, and `null` is an omitted field.
pub(super) fn parse<Q: DeserializeOwned + Default>(text: &[u8]) -> Result<Q, Status> {
    if text.is_empty() {
        return Ok(Q::default());
    }
    serde_json::from_slice(text)
        .or_else(|error| match serde_json::from_slice(&normalize_integers(text)) {
            // Nulls and integers like `6e1` are rare, so only a failed parse pays for them.
            Ok(value) => serde_json::from_value(normalize_fields(value)),
            Err(_) => Err(error),
        })
        .map_err(|error| Status::invalid_argument(redacted_error_message(&error)))
}

/// Describes an error without the offending value, which can be a password.
fn redacted_error_message(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let Some((found, expected)) = message.rsplit_once(", expected ") else { return message };
    let kind = found.split(['`', '"']).next().unwrap_or_default().trim_end();
    format!("{kind}, expected {expected}")
}

/// Removes nulls, and reads the strings in integer fields.
fn normalize_fields(value: Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| {
                let value =
                    quoted_integer(&name, &value).unwrap_or_else(|| normalize_fields(value));
                (name, value)
            })
            .collect(),
        Value::Array(values) => values.into_iter().map(normalize_fields).collect(),
        other => other,
    }
}

/// Reads an integer like `"6e1"`. In another field, the same text is Base64 or a password.
fn quoted_integer(field: &str, value: &Value) -> Option<Value> {
    const INTEGER_FIELD_ENDS: [&str; 7] =
        ["id", "ttl", "lease", "limit", "rev", "revision", "version"];
    let field = field.to_ascii_lowercase();
    let text =
        value.as_str().filter(|_| INTEGER_FIELD_ENDS.iter().any(|it| field.ends_with(it)))?;
    serde_json::from_slice(&normalize_integers(text.as_bytes())).ok().map(Value::Number)
}

/// Rewrites whole numbers like `60.0` and `6e1` as `60`. This works on the text, because a detour
/// through `f64` would change a 64-bit lease ID.
fn normalize_integers(mut text: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(text.len());
    let mut is_in_string = false;
    while let Some(&first) = text.first() {
        is_in_string ^= first == b'"';
        let is_number = !is_in_string && first.is_ascii_digit();
        let length = match first {
            b'\\' => text.len().min(2),
            _ if is_number => text.iter().take_while(|it| b"0123456789.eE+-".contains(it)).count(),
            _ => 1,
        };
        let (token, rest) = text.split_at(length);
        match is_number.then(|| parse_whole_number(token)).flatten() {
            Some(number) => output.extend_from_slice(number.to_string().as_bytes()),
            None => output.extend_from_slice(token),
        }
        text = rest;
    }
    output
}

/// Returns the exact value of an unsigned JSON number, if it is whole and fits.
fn parse_whole_number(token: &[u8]) -> Option<u64> {
    serde_json::from_slice::<IgnoredAny>(token).ok()?;
    let token = str::from_utf8(token).ok()?;
    let (mantissa, exponent) = token.split_once(['e', 'E']).unwrap_or((token, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}");
    let digits = digits.trim_end_matches('0');
    if digits.is_empty() {
        return Some(0);
    }
    let zeros =
        exponent.parse::<i64>().ok()?.checked_add(whole.len() as i64 - digits.len() as i64)?;
    digits.parse::<u64>().ok()?.checked_mul(10_u64.checked_pow(zeros.try_into().ok()?)?)
}

#[cfg(test)]
mod tests {
    use althing_etcd_api::etcdserverpb::{PutRequest, RangeRequest, TxnRequest};
    use tonic::Code;

    use super::*;

    #[test]
    fn an_empty_body_is_the_message_without_fields() {
        assert_eq!(parse::<RangeRequest>(b"").expect("legal"), RangeRequest::default());
        assert_eq!(parse::<RangeRequest>(b"{}").expect("legal"), RangeRequest::default());
    }

    #[test]
    fn null_is_a_field_left_out() {
        let request: PutRequest =
            parse(br#"{"key":"YQ==","value":null,"lease":null,"prev_kv":null}"#).expect("legal");
        assert_eq!(request, PutRequest { key: "a".into(), ..PutRequest::default() });
        let nested = br#"{"success":[{"requestPut":{"key":"YQ==","lease":null}}]}"#;
        assert_eq!(parse::<TxnRequest>(nested).expect("legal").success.len(), 1);
    }

    #[test]
    fn a_malformed_message_is_an_invalid_argument() {
        for text in [&b"nonsense"[..], b"{", b"[]", br#"{"key":7}"#, br#"{"key":"!!"}"#, &[0xff]] {
            let status = parse::<PutRequest>(text).expect_err("not a message");
            assert_eq!(status.code(), Code::InvalidArgument, "{text:?}");
            assert!(!status.message().is_empty(), "{text:?}");
        }
    }

    #[test]
    fn errors_never_quote_a_password() {
        use althing_etcd_api::etcdserverpb::AuthenticateRequest;
        for text in [
            r#"{"password":271828}"#,
            r#"{"password":271828.5}"#,
            r#""{\"password\":\"a, expected 271828\"}""#,
        ] {
            let status = parse::<AuthenticateRequest>(text.as_bytes()).expect_err("a wrong type");
            let message = status.message();
            assert!(message.contains("expected") && !message.contains("271828"), "{message}");
        }
    }

    #[test]
    fn whole_numbers_are_read_exactly_in_every_notation() {
        let put = |lease: &str| {
            parse::<PutRequest>(format!(r#"{{"x":"\"","key":"6e10","lease":{lease}}}"#).as_bytes())
        };
        for (text, plain) in [
            ("60.0", "60"),
            ("6e1", "60"),
            (r#""6e1""#, "60"),
            (r#""-60.0""#, "-60"),
            ("-0.6E+2", "-60"),
            ("600e-1", "60"),
            ("0.0", "0"),
            ("9223372036854775807.0", "9223372036854775807"),
        ] {
            assert_eq!(put(text).expect(text), put(plain).expect(plain));
        }
        for text in
            ["60.5", r#""60.5""#, "1e19", "1e99999999999", "1.00000000000000000001", "060", "6."]
        {
            assert!(put(text).is_err(), "{text}");
        }
    }
}
