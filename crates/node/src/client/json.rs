//! Parses the JSON form of a request message.

use serde::de::DeserializeOwned;
use serde_json::Value;
use tonic::Status;

/// Reads a message. No text at all is the message without fields, and `null` is a field left out.
pub(super) fn parse<Q: DeserializeOwned + Default>(text: &[u8]) -> Result<Q, Status> {
    if text.is_empty() {
        return Ok(Q::default());
    }
    serde_json::from_slice(text)
        .or_else(|error| match serde_json::from_slice(text) {
            // Nearly nobody writes nulls, so their removal is only tried on what failed.
            Ok(value) => serde_json::from_value(without_nulls(value)),
            Err(_) => Err(error),
        })
        .map_err(|error| Status::invalid_argument(without_input(&error)))
}

/// Describes an error without the offending value, which can be a password.
fn without_input(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let Some((found, expected)) = message.rsplit_once(", expected ") else { return message };
    let kind = found.split(['`', '"']).next().unwrap_or_default().trim_end();
    format!("{kind}, expected {expected}")
}

fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| (name, without_nulls(value)))
            .collect(),
        Value::Array(values) => values.into_iter().map(without_nulls).collect(),
        other => other,
    }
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
    fn what_is_not_a_message_is_an_invalid_argument() {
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
}
