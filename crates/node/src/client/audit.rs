//! The audit log of administrative calls and denied requests.

use std::time::Instant;

use althing_keyspace::Rejection;
use parking_lot::Mutex;
use tonic::{Code, Status};

use super::token_bucket::{Rate, TokenBucket};
use crate::metrics::Method;

/// The `tracing` target of audit log entries.
pub const AUDIT_TARGET: &str = "althing::audit";

/// Rate limit for entries, so that repeatedly denied requests cannot fill the disk.
const RATE: Rate = Rate { per_second: 100.0, burst: 1000.0 };

/// Maximum number of characters of a user name in an entry.
const NAME_LENGTH_MAX: usize = 128;

/// Logs administrative calls and denied requests. Each kind has a separate rate limit, so a flood
/// of denials cannot suppress administrative entries.
#[derive(Default)]
pub(super) struct Audit {
    admin_calls: Mutex<LogRateLimit>,
    denials: Mutex<LogRateLimit>,
}

/// A token bucket for log entries, and the number of entries that it has dropped.
struct LogRateLimit(TokenBucket, u64);

impl Default for LogRateLimit {
    fn default() -> Self {
        Self(TokenBucket::full(RATE, Instant::now()), 0)
    }
}

impl Audit {
    /// Logs a finished call if it is administrative or was denied. `user` is `None` for an
    /// anonymous caller.
    pub(super) fn record(&self, method: Method, user: Option<&str>, error: Option<&Status>) {
        let is_denied = error.is_some_and(|error| is_denial(method, error));
        if !is_denied && !is_administrative(method) {
            return;
        }
        let log = if is_denied { &self.denials } else { &self.admin_calls };
        let mut state = log.lock();
        let LogRateLimit(bucket, left_out) = &mut *state;
        if !bucket.take(RATE, Instant::now()) {
            *left_out += 1;
            return;
        }
        let left_out = std::mem::take(left_out);
        drop(state);
        if left_out > 0 {
            tracing::warn!(target: AUDIT_TARGET, left_out, "rate limit dropped audit entries");
        }
        let service = method.service();
        let call = method.name();
        // A name can be as long as a request.
        let user: String = user.unwrap_or_default().chars().take(NAME_LENGTH_MAX).collect();
        let outcome = error.map_or("ok", Status::message);
        if is_denied {
            tracing::warn!(target: AUDIT_TARGET, user, service, call, outcome, "refused");
        } else {
            tracing::info!(target: AUDIT_TARGET, user, service, call, outcome, "done");
        }
    }
}

/// Whether the error is an authentication or authorization failure.
fn is_denial(method: Method, error: &Status) -> bool {
    match error.code() {
        Code::PermissionDenied | Code::Unauthenticated => true,
        // etcd uses this code for wrong passwords and for missing credentials.
        Code::InvalidArgument => {
            method == Method::Authenticate || error.message() == Rejection::UserEmpty.to_string()
        }
        _ => false,
    }
}

/// Whether the method is always logged: logins, maintenance, compaction, and changes to users,
/// roles or members.
fn is_administrative(method: Method) -> bool {
    match method.service() {
        "etcdserverpb.Auth" => !matches!(
            method,
            Method::AuthStatus
                | Method::UserGet
                | Method::UserList
                | Method::RoleGet
                | Method::RoleList
        ),
        "etcdserverpb.Cluster" => method != Method::MemberList,
        "etcdserverpb.Maintenance" => {
            !matches!(method, Method::Status | Method::Hash | Method::HashKv)
        }
        _ => method == Method::Compact,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_administrative_methods_are_always_logged() {
        for method in [Method::UserAdd, Method::AuthEnable, Method::Alarm, Method::Compact] {
            assert!(is_administrative(method), "{method:?}");
        }
        for method in [Method::Put, Method::Range, Method::MemberList, Method::Status] {
            assert!(!is_administrative(method), "{method:?}");
        }
    }
}
