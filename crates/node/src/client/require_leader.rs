//! The `hasleader` header, which makes requests to an isolated node fail instead of waiting.

use std::pin::Pin;

use http::HeaderMap;
use tonic::Status;

use super::credentials::Credentials;
use super::{Api, status};
use crate::handle::RequestError;

/// An open stream ends after this many consecutive checks without a leader. It therefore survives
/// an ordinary election.
const FAILED_CHECKS_MAX: u32 = 3;

/// Whether the request requires a leader.
pub(super) fn is_set(headers: &HeaderMap) -> bool {
    let is_true = |name| headers.get(name).is_some_and(|value| value == "true");
    is_true("hasleader") || is_true("grpc-metadata-hasleader")
}

pub(super) fn no_leader() -> Status {
    status::from_request_error(RequestError::NoLeader)
}

impl Api {
    /// Serves a stream. Ends it if the request requires a leader and this node has lost it.
    pub(super) async fn until_leader_lost(
        &self,
        request: &Credentials,
        stream: Pin<&mut impl Future<Output = Result<(), Status>>>,
    ) -> Result<(), Status> {
        let lost = async {
            let mut failed_checks = 0;
            while failed_checks < FAILED_CHECKS_MAX {
                tokio::time::sleep(self.limits.leader_check_interval).await;
                failed_checks =
                    if self.handle.replica.has_leader() { 0 } else { failed_checks + 1 };
            }
        };
        tokio::select! {
            outcome = stream => outcome,
            () = lost, if request.requires_leader => Err(no_leader()),
        }
    }
}
