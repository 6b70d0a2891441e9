//! Translates the errors of librdkafka.

use althing_engine_api::{Error, ErrorKind};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

pub(super) fn failed(error: KafkaError) -> Error {
    let code = match &error {
        KafkaError::ClientConfig(_, cause, ..) | KafkaError::ClientCreation(cause) => {
            let hint = match cfg!(feature = "kafka-tls") {
                true if cause.contains("ssl.key.location") => {
                    "name a PEM file, and give an encrypted key its `ssl.key.password`"
                }
                true if cause.contains(".location") => "name a PEM file that exists",
                true => "the options of the URL are those of librdkafka",
                false => "TLS and SCRAM need the feature `kafka-tls`",
            };
            let message = format!("invalid Kafka setting: {cause}");
            return Error::new(ErrorKind::Input, message).with_hint(hint);
        }
        KafkaError::AdminOp(code) => Some(*code),
        other => other.rdkafka_error_code(),
    };
    let message = format!("a request to Kafka failed: {error}");
    let (kind, hint) = match code {
        Some(Code::Authentication | Code::SaslAuthenticationFailed) => {
            (ErrorKind::Denied, "check the user, the password and `sasl.mechanism`")
        }
        Some(Code::SSL) => (ErrorKind::Denied, "check `ssl.ca.location` and the certificates"),
        Some(Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed) => {
            (ErrorKind::Denied, "check the name of the topic, and the user's ACLs on it")
        }
        Some(Code::GroupAuthorizationFailed) => {
            (ErrorKind::Denied, "check the user's ACLs on the consumer group")
        }
        Some(Code::MessageSizeTooLarge) => {
            (ErrorKind::Input, "raise the topic's `max.message.bytes`")
        }
        Some(Code::InvalidRecord) => (ErrorKind::Input, "a compacted topic needs a key"),
        Some(Code::InvalidTopic) => (
            ErrorKind::Server,
            "name a topic with up to 249 ASCII letters, digits, `-`, `_` and `.`",
        ),
        Some(Code::InvalidSessionTimeout) => {
            (ErrorKind::Input, "choose a lease within the broker's `group.*.session.timeout.ms`")
        }
        Some(Code::InconsistentGroupProtocol) => {
            (ErrorKind::Input, "choose another group, or give its other members the range assignor")
        }
        Some(Code::InvalidReplicationFactor) => {
            (ErrorKind::Server, "start as many brokers as `default.replication.factor` names")
        }
        Some(Code::PolicyViolation | Code::InvalidConfig) => {
            return Error::new(ErrorKind::Server, message);
        }
        _ => return Error::new(ErrorKind::Unknown, message),
    };
    Error::new(kind, message).with_hint(hint)
}

/// Translates a producer's fatal error, after which its records fail without a cause. `reason` can
/// be about the records of another `topic`.
pub(super) fn ended(code: Code, reason: &str, topic: &str) -> Error {
    let is_own = code == Code::GaplessGuarantee && reason.contains(&format!(" for {topic} ["));
    match code {
        // A user without the right to write to any topic gets no producer ID.
        Code::ClusterAuthorizationFailed => failed(KafkaError::Global(code)),
        _ if is_own && reason.contains("authorization failed") => {
            failed(KafkaError::Global(Code::TopicAuthorizationFailed))
        }
        _ => Error::new(ErrorKind::Unknown, format!("a request to Kafka failed: {reason}")),
    }
}
