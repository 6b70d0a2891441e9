//! Formats lease responses as a table, JSON or raw output.

use std::time::Duration;

use althing_etcd_api::etcdserverpb::{
    LeaseGrantResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse, ResponseHeader,
};
use serde_json::{Value, json};

use crate::commands::kv::show::{KEY_COLUMNS_MAX, revision};
use crate::lease_id;
use crate::output::{Format, escaped_json, json_bytes, printable_truncated};

/// Formats a granted lease.
pub(crate) fn granted(response: &LeaseGrantResponse, format: Format) -> Vec<u8> {
    let number = lease_id::show(response.id);
    match format {
        Format::Json => line(json!({
            "id": number,
            "ttl": response.ttl,
            "revision": revision(response.header.as_ref()),
        })),
        Format::Raw => line(number),
        Format::Table => line(format!("lease {number} granted for {}s", response.ttl)),
    }
}

/// Formats a revoked lease.
pub(crate) fn revoked(lease: i64, header: Option<&ResponseHeader>, format: Format) -> Vec<u8> {
    let number = lease_id::show(lease);
    match format {
        Format::Json => line(json!({ "id": number, "revision": revision(header) })),
        Format::Raw => line(number),
        Format::Table => line(format!("lease {number} revoked")),
    }
}

/// Formats a successful keep-alive.
pub(crate) fn kept_alive(lease: i64, ttl: Duration, format: Format) -> Vec<u8> {
    let number = lease_id::show(lease);
    let ttl = ttl.as_secs();
    match format {
        Format::Json => line(json!({ "id": number, "ttl": ttl })),
        Format::Raw => line(ttl),
        Format::Table => line(format!("lease {number} kept alive for {ttl}s")),
    }
}

/// Formats the remaining TTL of a lease, and its keys if they were requested.
pub(crate) fn time_to_live(
    response: &LeaseTimeToLiveResponse,
    with_keys: bool,
    format: Format,
) -> Vec<u8> {
    let number = lease_id::show(response.id);
    let left = response.ttl;
    let granted_ttl = response.granted_ttl;
    match format {
        Format::Json => {
            let keys: Vec<Value> = response.keys.iter().map(|key| json_bytes(key)).collect();
            let keys = if with_keys { json!(keys) } else { Value::Null };
            let lease =
                json!({ "id": number, "ttl": left, "granted_ttl": granted_ttl, "keys": keys });
            line(escaped_json(lease))
        }
        Format::Raw => {
            let mut out = line(left);
            for key in &response.keys {
                out.extend_from_slice(key);
                out.push(b'\n');
            }
            out
        }
        Format::Table => {
            let mut out =
                line(format!("lease {number} granted for {granted_ttl}s, {left}s are left"));
            for key in &response.keys {
                out.extend(line(format!("  {}", printable_truncated(key, KEY_COLUMNS_MAX))));
            }
            out
        }
    }
}

/// Formats all lease IDs in ascending order.
pub(crate) fn list(response: &LeaseLeasesResponse, format: Format) -> Vec<u8> {
    let mut numbers: Vec<String> =
        response.leases.iter().map(|lease| lease_id::show(lease.id)).collect();
    numbers.sort_unstable();
    match format {
        Format::Json => line(json!({ "leases": numbers })),
        Format::Raw => numbers.iter().flat_map(line).collect(),
        Format::Table => ["LEASE".to_owned()].iter().chain(&numbers).flat_map(line).collect(),
    }
}

fn line(text: impl std::fmt::Display) -> Vec<u8> {
    format!("{text}\n").into_bytes()
}
