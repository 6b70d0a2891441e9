//! Reads etcd's YAML config file. Its keys are the flags, except for two sections for TLS.

use std::path::Path;

use yaml_rust2::Yaml;

use super::values::Values;
use super::yaml::{self, Node, Value};
use super::{security, table};
use crate::failure::Failure;
use crate::input;

/// The keys of the TLS sections, with their flags for clients and for peers.
const TLS_KEYS: [(&str, [&str; 2]); 10] = [
    ("cert-file", ["cert-file", "peer-cert-file"]),
    ("key-file", ["key-file", "peer-key-file"]),
    ("client-cert-file", ["client-cert-file", "peer-client-cert-file"]),
    ("client-key-file", ["client-key-file", "peer-client-key-file"]),
    ("client-cert-auth", ["client-cert-auth", "peer-client-cert-auth"]),
    ("trusted-ca-file", ["trusted-ca-file", "peer-trusted-ca-file"]),
    ("auto-tls", ["auto-tls", "peer-auto-tls"]),
    ("allowed-cn", ["client-cert-allowed-cn", "peer-cert-allowed-cn"]),
    ("allowed-hostname", ["client-cert-allowed-hostname", "peer-cert-allowed-hostname"]),
    ("skip-client-san-verification", ["peer-skip-client-san-verification"; 2]),
];

/// The flags whose value in the file is a number.
const NUMBERS: [&str; 6] = [
    "quota-backend-bytes",
    "heartbeat-interval",
    "election-timeout",
    "auth-token-ttl",
    "max-request-bytes",
    "max-txn-ops",
];
/// The flags whose value in the file may be a number of nanoseconds.
const DURATIONS: [&str; 4] = [
    "warning-apply-duration",
    "warning-unary-request-duration",
    "corrupt-check-time",
    "watch-progress-notify-interval",
];

/// Adds the settings in the file to `values`. As in etcd, keys match in any letter case, and an
/// unknown key is not an error, unless it is among TLS settings.
pub(super) fn read(path: &Path, values: &mut Values) -> Result<(), Failure> {
    let failure = |cause: String| {
        Failure::usage(format!("cannot read the config file {}", path.display())).cause(cause)
    };
    let text = input::read_file(path).map_err(|error| failure(error.to_string()))?;
    let file = yaml::parse(&text).map_err(failure)?;
    let Some((first, later)) = file.documents.split_first() else { return Ok(()) };
    for (key, node) in entries(first, "the file").map_err(failure)? {
        read_entry(&file, key, node, values).map_err(failure)?;
    }
    match later.iter().find_map(|document| find_security_key(&file, document)) {
        Some(key) => Err(failure(format!("`{key}` has no effect after `---`; remove that line"))),
        None => Ok(()),
    }
}

fn read_entry(
    file: &yaml::File,
    key: &str,
    node: &Node,
    values: &mut Values,
) -> Result<(), String> {
    let name = key.to_lowercase();
    let side = match &*name {
        "client-transport-security" => 0,
        "peer-transport-security" => 1,
        "discovery-config" => {
            let endpoints = entries(node, key)?.into_iter().find(|it| it.0 == "endpoints");
            return endpoints.map_or(Ok(()), |it| set(values, "discovery-endpoints", it.1, key));
        }
        // etcd reads the TLS keys only in their sections.
        name if table::find(name).is_some() && !TLS_KEYS.iter().any(|it| it.1.contains(&name)) => {
            return set(values, name, node, key);
        }
        _ => {
            if let Some(inner) = find_security_key(file, node) {
                return Err(format!(
                    "`{inner}` has no effect below `{key}`; the TLS sections are \
                     client-transport-security and peer-transport-security"
                ));
            }
            // A top-level value with an anchor is a variable for the rest of the file.
            let text = text(node).filter(|_| !file.used_anchors.contains(&node.anchor));
            values.set_unused(&name, &text.unwrap_or_default(), format!("{key} (config file)"));
            return Ok(());
        }
    };
    for (inner, node) in entries(node, key)? {
        let path = format!("{key}.{inner}");
        match TLS_KEYS.iter().find(|it| it.0.eq_ignore_ascii_case(inner)) {
            Some((_, flags)) => set(values, flags[side], node, &path)?,
            // etcd's older sample files have `ca-file:` without a value.
            None if is_empty(node) => values.set_unused(inner, "", format!("{path} (config file)")),
            None => {
                let known = TLS_KEYS.map(|it| it.0).join(", ");
                return Err(format!("{path} is not a TLS setting; the keys are {known}"));
            }
        }
    }
    Ok(())
}

/// Returns a key with a value below `node` that looks like a security setting. Skips what an alias
/// uses elsewhere.
fn find_security_key<'a>(file: &yaml::File, node: &'a Node) -> Option<&'a str> {
    let is_used = |node: &Node| file.used_anchors.contains(&node.anchor);
    match &node.value {
        _ if is_used(node) => None,
        Value::Mapping(entries) => entries.iter().find_map(|(key, node)| {
            let is_found = !is_used(node) && !is_empty(node) && !security::meant_by(key).is_empty();
            if is_found { Some(&**key) } else { find_security_key(file, node) }
        }),
        Value::List(items) => items.iter().find_map(|item| find_security_key(file, item)),
        Value::Plain(_) | Value::Text(_) => None,
    }
}

fn entries<'a>(node: &'a Node, what: &str) -> Result<Vec<(&'a str, &'a Node)>, String> {
    match &node.value {
        Value::Mapping(entries) => Ok(entries.iter().map(|(key, node)| (&**key, node)).collect()),
        _ if is_empty(node) => Ok(Vec::new()),
        _ => Err(format!("{what} must consist of `key: value` lines")),
    }
}

fn set(values: &mut Values, flag: &str, node: &Node, key: &str) -> Result<(), String> {
    let flag = table::find(flag).expect("the caller names a flag of the table");
    let text = text(node).ok_or_else(|| format!("{key} must be a value or a list"))?;
    let number = if let Value::Plain(plain) = &node.value { parse_number(plain) } else { None };
    let text = match (&*text.to_lowercase(), number) {
        ("", _) => return Ok(()),
        // etcd reads YAML 1.1, which has more words for booleans.
        ("y" | "yes" | "on", _) if flag.is_boolean => "true".to_owned(),
        ("n" | "no" | "off", _) if flag.is_boolean => "false".to_owned(),
        (_, Some(number)) if NUMBERS.contains(&flag.key) => number.to_string(),
        (_, Some(number)) if DURATIONS.contains(&flag.key) => format!("{number}ns"),
        _ => text,
    };
    values.set(flag, &text, format!("{key} (config file)"));
    Ok(())
}

fn is_empty(node: &Node) -> bool {
    text(node).is_some_and(|text| text.is_empty())
}

/// Converts a value to the syntax of its flag.
fn text(node: &Node) -> Option<String> {
    Some(match &node.value {
        Value::Plain(text) => match Yaml::from_str(text) {
            Yaml::Integer(number) => number.to_string(),
            _ if ["~", "null", "Null", "NULL"].contains(&&**text) => String::new(),
            _ => text.clone(),
        },
        Value::Text(text) => text.clone(),
        Value::List(items) => items.iter().map(text).collect::<Option<Vec<_>>>()?.join(","),
        Value::Mapping(_) => return None,
    })
}

/// Parses a whole number of YAML 1.1, such as `1_000`, the octal `010`, or Helm's `8.5e+09`.
fn parse_number(text: &str) -> Option<i64> {
    let text = text.replace('_', "");
    let mut bases = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)].into_iter();
    let integer =
        bases.find_map(|(prefix, base)| i64::from_str_radix(text.strip_prefix(prefix)?, base).ok());
    // A float is printed without an exponent, and without a fraction if it is whole.
    integer.or_else(|| text.parse::<f64>().ok()?.to_string().parse().ok())
}
