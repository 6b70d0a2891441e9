//! Maps errors to gRPC status codes and etcd's error texts. Client libraries use both to decide
//! whether to retry.

use althing_keyspace::{Rejection, RejectionKind};
use althing_replication::runtime::members::address;
use http::Response;
use tonic::body::Body;
use tonic::{Code, Status};

use super::convert::ConvertError;
use crate::handle::RequestError;
use crate::members::{ChangeOrTransferError, MemberChangeRejection};

/// Converts a failed request to a gRPC status.
pub(super) fn from_request_error(error: RequestError) -> Status {
    match error {
        RequestError::Rejected(rejection) => from_rejection(rejection),
        RequestError::NoLeader => Status::unavailable("etcdserver: no leader"),
        RequestError::TimedOut => Status::unavailable("etcdserver: request timed out"),
        RequestError::Overloaded => Status::resource_exhausted("etcdserver: too many requests"),
        RequestError::NoSpace => from_rejection(Rejection::NoSpace),
        RequestError::Stopped => Status::unavailable("etcdserver: server stopped"),
    }
}

/// Converts a failed membership change or leadership transfer to a gRPC status.
pub(super) fn from_change_error(error: ChangeOrTransferError) -> Status {
    let code = match error {
        ChangeOrTransferError::Request(error) => return from_request_error(error),
        ChangeOrTransferError::Refused(MemberChangeRejection::NotFound) => Code::NotFound,
        ChangeOrTransferError::Refused(MemberChangeRejection::Unhealthy)
        | ChangeOrTransferError::TransferTookTooLong => Code::Unavailable,
        ChangeOrTransferError::Refused(
            MemberChangeRejection::PeerUrlsExist
            | MemberChangeRejection::NotALearner
            | MemberChangeRejection::NotReady
            | MemberChangeRejection::TooMany
            | MemberChangeRejection::SecondWitness
            | MemberChangeRejection::WitnessTooEarly
            | MemberChangeRejection::NotEnoughStarted,
        )
        | ChangeOrTransferError::NotLeader
        | ChangeOrTransferError::BadTransferee => Code::FailedPrecondition,
    };
    Status::new(code, error.to_string())
}

/// Builds the error that the witness returns to clients. `Unavailable` makes them try another
/// endpoint.
pub(super) fn witness_error(server: &crate::handle::Status) -> Status {
    let full = server.members.iter().filter(|member| !member.is_witness);
    let locations = full.map(|member| {
        let url = member.peer_urls.first().map_or("", |url| address(url));
        let host = url.rsplit_once(':').map_or(url, |(host, _)| host);
        if member.name.is_empty() { host.to_owned() } else { format!("{} on {host}", member.name) }
    });
    let others = locations.collect::<Vec<_>>().join(" or ");
    let why = "etcdserver: this member is the witness and keeps no keys";
    Status::unavailable(format!("{why}; ask {others}"))
}

/// Converts a keyspace rejection to a gRPC status.
pub(super) fn from_rejection(rejection: Rejection) -> Status {
    let code = match rejection.kind() {
        RejectionKind::Request => Code::InvalidArgument,
        RejectionKind::Range => Code::OutOfRange,
        RejectionKind::Missing => Code::NotFound,
        RejectionKind::State => Code::FailedPrecondition,
        RejectionKind::Permission => Code::PermissionDenied,
        RejectionKind::Credentials => Code::Unauthenticated,
        RejectionKind::Space => Code::ResourceExhausted,
        RejectionKind::Log => Code::DataLoss,
    };
    Status::new(code, rejection.to_string())
}

/// Converts a malformed request to a gRPC status.
pub(super) fn from_convert_error(error: ConvertError) -> Status {
    match error {
        ConvertError::Rejected(rejection) => from_rejection(rejection),
        ConvertError::UnknownCompare => {
            Status::invalid_argument("etcdserver: unknown compare result or target")
        }
    }
}

/// Replaces tonic's `OutOfRange` for an oversized message with `ResourceExhausted`, which etcd and
/// other gRPC servers return.
pub(super) fn remap_oversized_message_status(response: Response<Body>) -> Response<Body> {
    let headers = response.headers();
    let is_out_of_range = headers.get(Status::GRPC_STATUS).is_some_and(|code| code == "11");
    let message = headers.get(Status::GRPC_MESSAGE).and_then(|message| message.to_str().ok());
    let limit = message
        .filter(|message| is_out_of_range && message.starts_with("Error,"))
        .and_then(|message| message.rsplit("limit%20is:%20").next()?.split("%20").next());
    let Some(limit) = limit else { return response };
    let message = format!("grpc: received message larger than max ({limit})");
    Status::new(Code::ResourceExhausted, message).into_http()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_etcds_codes_and_texts() {
        let cases = [
            (
                RequestError::Rejected(Rejection::KeyNotProvided),
                Code::InvalidArgument,
                "etcdserver: key is not provided",
            ),
            (
                RequestError::Rejected(Rejection::TooManyOperations),
                Code::InvalidArgument,
                "etcdserver: too many operations in txn request",
            ),
            (
                RequestError::Rejected(Rejection::RequestTooLarge),
                Code::InvalidArgument,
                "etcdserver: request is too large",
            ),
            (
                RequestError::Rejected(Rejection::Compacted),
                Code::OutOfRange,
                "etcdserver: mvcc: required revision has been compacted",
            ),
            (
                RequestError::Rejected(Rejection::FutureRevision),
                Code::OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            (
                RequestError::Rejected(Rejection::LeaseNotFound),
                Code::NotFound,
                "etcdserver: requested lease not found",
            ),
            (RequestError::NoLeader, Code::Unavailable, "etcdserver: no leader"),
            (RequestError::TimedOut, Code::Unavailable, "etcdserver: request timed out"),
            (RequestError::Overloaded, Code::ResourceExhausted, "etcdserver: too many requests"),
            (
                RequestError::NoSpace,
                Code::ResourceExhausted,
                "etcdserver: mvcc: database space exceeded",
            ),
            (RequestError::Stopped, Code::Unavailable, "etcdserver: server stopped"),
        ];
        for (error, code, message) in cases {
            let status = from_request_error(error);
            assert_eq!((status.code(), status.message()), (code, message));
        }
    }
}
