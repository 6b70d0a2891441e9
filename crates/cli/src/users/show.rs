//! Formats the output of the user, role and auth commands.

use althing_etcd_api::authpb::Permission;
use serde_json::{Value, json};

use super::permission::{Access, keys_of};
use crate::output::{self, Format, json_bytes, json_text, printable};

/// Formats a completed change: `text` for a table, `name` for raw output, `document` for JSON.
pub(crate) fn done(format: Format, text: &str, name: &str, document: Value) -> Vec<u8> {
    match format {
        Format::Json => line(json_text(document)),
        Format::Raw => escaped(name),
        Format::Table => escaped(text),
    }
}

/// Formats a list of names, one per line. A table has `heading` above them.
pub(crate) fn names(format: Format, heading: &str, names: &[String]) -> Vec<u8> {
    match format {
        Format::Json => line(json_text(json!({ heading: names }))),
        Format::Raw => names.iter().flat_map(escaped).collect(),
        Format::Table => [heading.to_uppercase()].iter().chain(names).flat_map(escaped).collect(),
    }
}

/// Formats a role's permissions. Raw output has the access type, key and range end, separated by
/// tabs.
pub(crate) fn rights(format: Format, role: &str, rights: &[Permission]) -> Vec<u8> {
    match format {
        Format::Json => {
            let rights = rights.iter().map(|right| {
                let (key, end) = (json_bytes(&right.key), json_bytes(&right.range_end));
                json!({ "access": Access::of(right), "key": key, "range_end": end })
            });
            line(json_text(json!({ "role": role, "permissions": rights.collect::<Vec<_>>() })))
        }
        Format::Raw => rights
            .iter()
            .flat_map(|right| {
                let (key, end) = (printable(&right.key), printable(&right.range_end));
                line(format!("{}\t{key}\t{end}", Access::of(right)))
            })
            .collect(),
        Format::Table => {
            let mut table = output::table(&["access", "keys"]);
            table.add_rows(
                rights.iter().map(|right| [Access::of(right).to_owned(), keys_of(right)]),
            );
            output::table_text(&table).into_bytes()
        }
    }
}

fn escaped(text: impl AsRef<str>) -> Vec<u8> {
    line(printable(text.as_ref().as_bytes()))
}

fn line(text: impl std::fmt::Display) -> Vec<u8> {
    format!("{text}\n").into_bytes()
}
