//! HTTP health endpoints: etcd's `/health`, the liveness probe `/livez` and the readiness probe
//! `/readyz`.

use althing_keyspace::AlarmKind;
use axum::extract::{Path, RawQuery, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use http::{HeaderValue, StatusCode, header::X_CONTENT_TYPE_OPTIONS};
use serde_json::json;

use super::Api;

pub(super) fn router(api: Api) -> Router {
    Router::new()
        .route("/health", get(health))
        .route("/livez", get(livez))
        .route("/livez/{check}", get(livez_check))
        .route("/readyz", get(readyz))
        .route("/readyz/{check}", get(readyz_check))
        .with_state(api)
}

/// One named health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    /// The storage has not failed.
    Storage,
    /// The local keyspace is readable.
    SerializableRead,
    /// A linearizable read succeeds, which requires a quorum.
    LinearizableRead,
    /// The quota leaves room for writes.
    Space,
    /// No CORRUPT alarm is active.
    Corruption,
    /// The node votes.
    NonLearner,
}

/// The liveness checks. A restart would not fix a failure of any other check.
const LIVENESS_CHECKS: &[Check] = &[Check::SerializableRead];
/// As in etcd, a full store is ready, because somebody must reach it to delete and compact.
const READINESS_CHECKS: &[Check] = &[
    Check::Storage,
    Check::SerializableRead,
    Check::LinearizableRead,
    Check::Corruption,
    Check::NonLearner,
];

impl Check {
    const fn name(self) -> &'static str {
        match self {
            Self::Storage => "storage",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::Space => "space",
            Self::Corruption => "data_corruption",
            Self::NonLearner => "non_learner",
        }
    }

    /// Runs the check and returns the reason if it fails.
    async fn run(self, api: &Api) -> Result<(), String> {
        match self {
            Self::Storage => match api.handle.status().storage_failed {
                Some(reason) => Err(reason),
                None => Ok(()),
            },
            Self::SerializableRead => {
                api.handle.revision();
                Ok(())
            }
            Self::LinearizableRead => api
                .handle
                .linearizable_barrier()
                .await
                .map_err(|status| status.message().to_owned()),
            Self::Space if api.is_out_of_space() => {
                Err("the database has reached its quota".to_owned())
            }
            Self::Space if api.has_alarm(AlarmKind::NoSpace) => {
                Err("the NOSPACE alarm is active".to_owned())
            }
            Self::Space => Ok(()),
            Self::Corruption if api.has_alarm(AlarmKind::Corrupt) => {
                Err("the CORRUPT alarm is active: the members' data differs".to_owned())
            }
            Self::Corruption => Ok(()),
            Self::NonLearner if api.handle.status().is_learner => {
                Err("not supported for learner".to_owned())
            }
            Self::NonLearner => Ok(()),
        }
    }
}

async fn livez(State(api): State<Api>, RawQuery(query): RawQuery) -> Response {
    run_checks("livez", LIVENESS_CHECKS, &api, &QueryString(query)).await
}

async fn readyz(State(api): State<Api>, RawQuery(query): RawQuery) -> Response {
    run_checks("readyz", READINESS_CHECKS, &api, &QueryString(query)).await
}

async fn livez_check(State(api): State<Api>, Path(name): Path<String>) -> Response {
    run_named_check("livez", LIVENESS_CHECKS, &api, &name).await
}

async fn readyz_check(State(api): State<Api>, Path(name): Path<String>) -> Response {
    run_named_check("readyz", &[READINESS_CHECKS, &[Check::Space]].concat(), &api, &name).await
}

async fn run_named_check(page: &'static str, checks: &[Check], api: &Api, name: &str) -> Response {
    match checks.iter().find(|check| check.name() == name) {
        Some(check) => run_checks(page, &[*check], api, &QueryString(None)).await,
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Runs the checks. The response lists each result if `verbose` is set or a check failed.
async fn run_checks(
    page: &'static str,
    checks: &[Check],
    api: &Api,
    query: &QueryString,
) -> Response {
    let mut lines = String::new();
    let mut is_healthy = true;
    for check in checks {
        let name = check.name();
        if query.has_pair("exclude", name) {
            lines.push_str(&format!("[+]{name} excluded: ok\n"));
            continue;
        }
        let result = check.run(api).await;
        api.handle
            .metrics
            .health_checks
            .lock()
            .entry([page, name])
            .or_default()
            .record(result.is_ok());
        match result {
            Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
            Err(reason) => {
                is_healthy = false;
                lines.push_str(&format!("[-]{name} failed: {reason}\n"));
            }
        }
    }
    let no_sniffing = [(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"))];
    let (status, body) = match (is_healthy, query.has_name("verbose")) {
        (true, false) => (StatusCode::OK, "ok".to_owned()),
        (true, true) => (StatusCode::OK, format!("{lines}{page} check passed\n")),
        (false, _) => (StatusCode::SERVICE_UNAVAILABLE, format!("{lines}{page} check failed\n")),
    };
    (status, no_sniffing, body).into_response()
}

/// Serves etcd's legacy `/health` endpoint, which load balancers and scripts use.
async fn health(State(api): State<Api>, RawQuery(query): RawQuery) -> Response {
    match unhealthy_reason(&api, &QueryString(query)).await {
        None => Json(json!({ "health": "true", "reason": "" })).into_response(),
        Some(reason) => {
            let body = Json(json!({ "health": "false", "reason": reason }));
            (StatusCode::SERVICE_UNAVAILABLE, body).into_response()
        }
    }
}

async fn unhealthy_reason(api: &Api, query: &QueryString) -> Option<String> {
    for (kind, name) in [(AlarmKind::NoSpace, "NOSPACE"), (AlarmKind::Corrupt, "CORRUPT")] {
        if api.has_alarm(kind) && !query.has_pair("exclude", name) {
            return Some(format!("ALARM {name}"));
        }
    }
    let serializable = query.has_pair("serializable", "true");
    if !serializable && api.handle.status().leader.is_none() {
        return Some("RAFT NO LEADER".to_owned());
    }
    let check = if serializable { Check::SerializableRead } else { Check::LinearizableRead };
    check.run(api).await.err().map(|reason| format!("QGET ERROR:{reason}"))
}

/// The query string of a URL.
struct QueryString(Option<String>);

impl QueryString {
    /// Whether the query has the parameter `name`, with or without a value.
    fn has_name(&self, name: &str) -> bool {
        self.pairs().any(|(found, _)| found == name)
    }

    /// Whether the query contains `name=value`.
    fn has_pair(&self, name: &str, value: &str) -> bool {
        self.pairs().any(|pair| pair == (name, value))
    }

    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let query = self.0.as_deref().unwrap_or_default();
        query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_read_name_by_name() {
        let query = QueryString(Some("verbose&exclude=space&exclude=storage".to_owned()));
        assert!(query.has_name("verbose"));
        assert!(query.has_pair("exclude", "space") && query.has_pair("exclude", "storage"));
        assert!(!query.has_pair("exclude", "linearizable_read"));
        assert!(!query.has_name("verb"));
        assert!(!QueryString(None).has_name("verbose"));
    }
}
