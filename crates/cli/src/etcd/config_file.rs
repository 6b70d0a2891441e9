//! Reads etcd's YAML config file. Its keys are the flags, except for two sections for TLS.

use std::path::Path;

use yaml_rust2::{Yaml, YamlLoader};

use super::table;
use super::values::Values;
use crate::failure::Failure;
use crate::input;

/// The keys of the TLS sections, with their flags for clients and for peers.
const TLS_KEYS: [(&str, [&str; 2]); 9] = [
    ("cert-file", ["cert-file", "peer-cert-file"]),
    ("key-file", ["key-file", "peer-key-file"]),
    ("client-cert-file", ["client-cert-file", "peer-client-cert-file"]),
    ("client-key-file", ["client-key-file", "peer-client-key-file"]),
    ("client-cert-auth", ["client-cert-auth", "peer-client-cert-auth"]),
    ("trusted-ca-file", ["trusted-ca-file", "peer-trusted-ca-file"]),
    ("auto-tls", ["auto-tls", "peer-auto-tls"]),
    // Clients have no flag for common names. The one for host names is refused in the same way.
    ("allowed-cn", ["client-cert-allowed-hostname", "peer-cert-allowed-cn"]),
    ("allowed-hostname", ["client-cert-allowed-hostname", "peer-cert-allowed-hostname"]),
];

/// Adds the settings in the file to `values`. As in etcd, an unknown key is not an error.
pub(super) fn read(path: &Path, values: &mut Values) -> Result<(), Failure> {
    let failure = |cause: String| {
        Failure::usage(format!("cannot read the config file {}", path.display())).cause(cause)
    };
    let text = input::read_file(path).map_err(|error| failure(error.to_string()))?;
    let documents = YamlLoader::load_from_str(&text).map_err(|error| failure(error.to_string()))?;
    let document = documents.first().unwrap_or(&Yaml::Null);
    for (key, value) in entries(document, "the file").map_err(failure)? {
        let side = match key {
            "client-transport-security" => 0,
            "peer-transport-security" => 1,
            "discovery-config" => {
                let endpoints = &value["endpoints"];
                set(values, Some("discovery-endpoints"), endpoints, key).map_err(failure)?;
                continue;
            }
            _ => {
                // etcd reads the TLS keys only in their sections.
                let is_misplaced = TLS_KEYS.iter().any(|(_, flags)| flags.contains(&key));
                set(values, (!is_misplaced).then_some(key), value, key).map_err(failure)?;
                continue;
            }
        };
        for (inner, value) in entries(value, key).map_err(failure)? {
            let flag = TLS_KEYS.iter().find(|it| it.0 == inner).map(|(_, flags)| flags[side]);
            set(values, flag, value, &format!("{key}.{inner}")).map_err(failure)?;
        }
    }
    Ok(())
}

fn entries<'a>(mapping: &'a Yaml, what: &str) -> Result<Vec<(&'a str, &'a Yaml)>, String> {
    let entries = match mapping {
        Yaml::Null | Yaml::BadValue => Some(Vec::new()),
        Yaml::Hash(hash) => hash.iter().map(|(key, value)| Some((key.as_str()?, value))).collect(),
        _ => None,
    };
    entries.ok_or_else(|| format!("{what} must consist of `key: value` lines"))
}

fn set(values: &mut Values, flag: Option<&str>, value: &Yaml, key: &str) -> Result<(), String> {
    let origin = format!("{key} (config file)");
    let Some(flag) = flag.and_then(table::find) else {
        values.unused.push(origin);
        return Ok(());
    };
    let text = text(value).ok_or_else(|| format!("{key} must be a value or a list"))?;
    let is_duration = matches!(flag.key, "corrupt-check-time" | "watch-progress-notify-interval");
    let text = match &*text.to_lowercase() {
        "" => return Ok(()),
        // etcd reads YAML 1.1, which has more words for booleans.
        "y" | "yes" | "on" if flag.is_boolean => "true".to_owned(),
        "n" | "no" | "off" if flag.is_boolean => "false".to_owned(),
        // Go decodes a duration from a number of nanoseconds.
        _ if is_duration && value.as_i64().is_some() => format!("{text}ns"),
        _ => text,
    };
    values.set(flag, &text, origin);
    Ok(())
}

/// Converts a value to the syntax of its flag.
fn text(value: &Yaml) -> Option<String> {
    Some(match value {
        Yaml::String(text) | Yaml::Real(text) => text.clone(),
        Yaml::Integer(number) => number.to_string(),
        Yaml::Boolean(boolean) => boolean.to_string(),
        Yaml::Array(items) => items.iter().map(text).collect::<Option<Vec<_>>>()?.join(","),
        Yaml::Null | Yaml::BadValue => String::new(),
        Yaml::Hash(_) | Yaml::Alias(_) => return None,
    })
}
