//! Formats the output of the user, role and auth commands.

use althing_etcd_api::authpb::Permission;
use serde_json::{Value, json};

use super::permission::{Access, format_range};
use crate::output::{self, Format, escaped_json, json_bytes, printable};

/// Formats a completed change: `text` for a table, `name` for raw output, `document` for JSON.
pub(crate) fn confirmation(format: Format, text: &str, name: &str, document: Value) -> Vec<u8> {
    match format {
        Format::Json => line(escaped_json(document)),
        Format::Raw => escaped_line(name),
        Format::Table => escaped_line(text),
    }
}

/// Formats a list of names, one per line. A table has `heading` above them.
pub(crate) fn names(format: Format, heading: &str, names: &[String]) -> Vec<u8> {
    match format {
        Format::Json => line(escaped_json(json!({ heading: names }))),
        Format::Raw => names.iter().flat_map(escaped_line).collect(),
        Format::Table => {
            [heading.to_uppercase()].iter().chain(names).flat_map(escaped_line).collect()
        }
    }
}

/// Formats a role's permissions. Raw output has the access type, key and range end, separated by
/// tabs.
pub(crate) fn permissions(format: Format, role: &str, permissions: &[Permission]) -> Vec<u8> {
    match format {
        Format::Json => {
            let permissions = permissions.iter().map(|permission| {
                let key = json_bytes(&permission.key);
                let end = json_bytes(&permission.range_end);
                json!({ "access": Access::name(permission), "key": key, "range_end": end })
            });
            line(escaped_json(
                json!({ "role": role, "permissions": permissions.collect::<Vec<_>>() }),
            ))
        }
        Format::Raw => permissions
            .iter()
            .flat_map(|permission| {
                let key = printable(&permission.key);
                let end = printable(&permission.range_end);
                line(format!("{}\t{key}\t{end}", Access::name(permission)))
            })
            .collect(),
        Format::Table => {
            let mut table = output::table(&["access", "keys"]);
            table.add_rows(
                permissions.iter().map(|permission| {
                    [Access::name(permission).to_owned(), format_range(permission)]
                }),
            );
            output::table_text(&table).into_bytes()
        }
    }
}

fn escaped_line(text: impl AsRef<str>) -> Vec<u8> {
    line(printable(text.as_ref().as_bytes()))
}

fn line(text: impl std::fmt::Display) -> Vec<u8> {
    format!("{text}\n").into_bytes()
}
