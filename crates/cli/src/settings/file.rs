//! Reads the TOML config file.

use std::collections::BTreeMap;
use std::path::Path;

use toml::{Table, Value};

use super::suggest::suggest;
use super::table::SETTINGS;
use crate::failure::Failure;
use crate::input;
use crate::output::{is_unprintable, warn};

/// Returns each setting in the file, with its value in the syntax of the matching flag.
pub(super) fn read(path: &Path) -> Result<BTreeMap<&'static str, String>, Failure> {
    let name = path.display();
    let text = input::read_file(path).map_err(|error| {
        Failure::usage(format!("cannot read the config file {name}")).cause(error)
    })?;
    let table: Table = text.parse().map_err(|error| syntax_error(path, &text, &error))?;
    if table.is_empty() {
        warn(&format!("{name} contains no settings"));
    }
    let mut settings = BTreeMap::new();
    for (key, value) in table {
        let (key, values) = parse_entry(&key, value).map_err(|failure| Failure {
            message: format!("{name}: {}", failure.message),
            ..failure
        })?;
        if settings.insert(key, values).is_some() {
            return Err(Failure::usage(format!("{name}: `{key}` is set twice")).hint("remove one"));
        }
    }
    Ok(settings)
}

/// Reports a syntax error by position. It does not quote the line, which may contain a secret.
fn syntax_error(path: &Path, text: &str, error: &toml::de::Error) -> Failure {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let number = before.split('\n').count();
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    let line = text.lines().nth(number - 1).unwrap_or_default();
    let is_text = |value: &str| {
        value.starts_with(|c: char| c.is_alphanumeric() || c == '/')
            && line.parse::<Table>().is_err()
    };
    let cause = match input::split_pair(line) {
        _ if line.contains(input::is_curly_quote) => input::CURLY_QUOTES_ERROR,
        _ if line.starts_with("```") => "a Markdown fence is not TOML; remove this line",
        _ if line.contains(|c: char| !c.is_ascii() && (c.is_whitespace() || is_unprintable(c))) => {
            "the line has a no-break space or an invisible character; retype it"
        }
        Some((_, value)) if is_text(value) => "a string value needs quotes",
        None if line.contains(": ") => "TOML has `=` between a key and its value",
        _ => error.message(),
    };
    Failure::usage(format!("{}:{number}:{column} is not valid TOML", path.display()))
        .cause(cause)
        .hint("write each setting as in name = \"n1\"")
}

fn find_setting_key(key: &str) -> Option<&'static str> {
    SETTINGS.iter().map(|setting| setting.key).find(|known| known.eq_ignore_ascii_case(key))
}

fn parse_entry(key: &str, value: Value) -> Result<(&'static str, String), Failure> {
    let Some(known) = find_setting_key(key) else {
        let keys = SETTINGS.map(|setting| setting.key);
        let failure = Failure::usage(format!("there is no setting `{key}`"));
        return Err(match suggest(key, &keys) {
            Some(near) => failure.hint(format!("did you mean `{near}`?")),
            None => failure.hint(format!("the settings are {}", keys.join(", "))),
        });
    };
    let values = match (known, value) {
        (_, Value::String(text)) => Some(text),
        (_, Value::Integer(number)) => Some(number.to_string()),
        (_, Value::Boolean(flag)) => Some(flag.to_string()),
        ("initial-cluster" | "join" | "cors", Value::Array(items)) => {
            let items: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
            items.map(|items| items.join(","))
        }
        ("initial-cluster", Value::Table(members)) => {
            let members = members.into_iter().map(|(name, address)| parse_member(&name, address));
            Some(members.collect::<Result<Vec<_>, _>>()?.join(","))
        }
        _ => None,
    };
    values.map(|values| (known, values)).ok_or_else(|| {
        let expected = match known {
            "initial-cluster" => "a string, an array of strings, or a table of names and addresses",
            "join" | "cors" => "a string or an array of strings",
            _ => "a string or an integer",
        };
        Failure::usage(format!("`{key}` has the wrong type")).cause(format!("expected {expected}"))
    })
}

/// Converts one entry of the table `[initial-cluster]` to `NAME=HOST:PORT`.
fn parse_member(name: &str, address: Value) -> Result<String, Failure> {
    if find_setting_key(&name.replace('_', "-")).is_some() {
        return Err(Failure::usage(format!("the setting `{name}` is below [initial-cluster]"))
            .cause("each line below that heading names a member")
            .hint("move the setting above the heading"));
    }
    let hint = match address {
        Value::String(address) => return Ok(format!("{name}={address}")),
        Value::Table(_) => "a name with dots needs quotes, as in \"n1.example.com\"",
        _ => "write each member as in n1 = \"10.0.0.1:2380\"",
    };
    Err(Failure::usage(format!("the member `{name}` has no address")).hint(hint))
}
