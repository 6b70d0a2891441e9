//! Compares responses by the presence of their fields, where the values differ by nature.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::Value;
use tonic::{Response, Status};

/// Althing's extensions, which have field numbers from 1000.
const EXTENSIONS: [&str; 3] = ["consensus", "writeQuorum", "electionQuorum"];

/// Replaces a response with the paths of the fields that are set.
pub(crate) fn present<T: Serialize>(
    response: Result<Response<T>, Status>,
) -> Result<Response<BTreeSet<String>>, Status> {
    let message = serde_json::to_value(response?.get_ref()).expect("every message has a JSON form");
    let mut paths = BTreeSet::new();
    collect("", &message, &mut paths);
    Ok(Response::new(paths))
}

fn collect(path: &str, value: &Value, paths: &mut BTreeSet<String>) {
    for item in value.as_array().into_iter().flatten() {
        collect(path, item, paths);
    }
    let fields = value.as_object().into_iter().flatten();
    for (name, field) in fields.filter(|(name, _)| !EXTENSIONS.contains(&name.as_str())) {
        let path = format!("{path}.{name}");
        collect(&path, field, paths);
        paths.insert(path);
    }
}
