//! Parses the text form of a transaction, as used by etcdctl.

use althing_etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use althing_etcd_api::etcdserverpb::request_op::Request;
use althing_etcd_api::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest,
};
use clap::Parser;

use crate::commands::kv::get::RangeOptions;
use crate::commands::kv::keys::KeyArguments;
use crate::output::{is_unprintable, warn};
use crate::{input, lease_id};

/// Parses three lists, each ended by an empty line. Missing lists are empty. An error names the
/// line.
pub(super) fn parse(input: &str) -> Result<TxnRequest, String> {
    let mut request = TxnRequest::default();
    let mut list = 0;
    for (number, line) in (1..).zip(input.lines()) {
        let line = input::trim(line);
        if input::is_comment(line) {
            continue;
        }
        // Empty lines before a comparison do not end the first list.
        if request.success.is_empty()
            && request.failure.is_empty()
            && parse_comparison(line).is_ok()
        {
            list = 0;
        }
        let at_line = |cause: String| format!("line {number}: {cause}");
        match (list, line) {
            (_, "") => list += 1,
            (0, line) => request.compare.push(parse_comparison(line).map_err(at_line)?),
            (1, line) => request.success.push(parse_operation(line).map_err(at_line)?),
            (2, line) => request.failure.push(parse_operation(line).map_err(at_line)?),
            (_, _) => return Err(at_line("a transaction has only three lists".to_owned())),
        }
    }
    // etcdctl accepts this form, so it is not an error.
    if request.success.is_empty() && !request.failure.is_empty() {
        warn("the operations follow two empty lines, so they run only if a comparison fails");
    }
    Ok(request)
}

/// Builds a comparison from its target, operator and value as the user wrote them.
pub(super) fn build_compare(
    target: &str,
    key: Vec<u8>,
    operator: &str,
    value: &[u8],
) -> Result<Compare, String> {
    let result = match operator {
        "=" | "==" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(format!("`{operator}` is not a comparison operator; write =, !=, < or >")),
    };
    let number = || {
        let text = String::from_utf8_lossy(value);
        input::normalize(&text).parse::<i64>().map_err(|_| format!("`{text}` is not an integer"))
    };
    let (target, given) = match &*input::normalize(target) {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.to_vec().into())),
        // Lease IDs are hexadecimal, as in all commands. 0 means no lease.
        "lease" => {
            let text = String::from_utf8_lossy(value);
            let lease = if text == "0" { 0 } else { lease_id::parse(&text)? };
            (CompareTarget::Lease, TargetUnion::Lease(lease))
        }
        _ => {
            let known = "version, create, mod, value or lease";
            return Err(format!("`{target}` cannot be compared; write {known}"));
        }
    };
    if key.is_empty() {
        return Err("the key is empty".to_owned());
    }
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(given),
        ..Compare::default()
    })
}

/// Parses `target("key") operator "value"`.
fn parse_comparison(line: &str) -> Result<Compare, String> {
    let syntax_error = || "a comparison looks like mod(\"KEY\") > \"VALUE\"".to_owned();
    let (target, rest) = line.split_once('(').ok_or_else(syntax_error)?;
    let ends_key = |c: char| c.is_whitespace() || c == ')';
    let (key, rest) = split_first_word(rest.trim_start(), ends_key)?.ok_or_else(syntax_error)?;
    let rest = rest.trim_start().strip_prefix(')').ok_or_else(syntax_error)?.trim_start();
    let end =
        rest.find(|c: char| !c.is_ascii_punctuation() || is_quote(c)).ok_or_else(syntax_error)?;
    let (operator, rest) = rest.split_at(end);
    let (value, rest) =
        split_first_word(rest.trim_start(), char::is_whitespace)?.ok_or_else(syntax_error)?;
    if !rest.trim().is_empty() {
        return Err(syntax_error());
    }
    build_compare(target.trim(), key.into_bytes(), operator, value.as_bytes())
}

fn is_quote(c: char) -> bool {
    matches!(c, '"' | '\'')
}

/// An operation in a transaction, with the options of the `althing kv` command of the same name.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
enum Operation {
    Put {
        key: String,
        #[arg(allow_hyphen_values = true)]
        value: String,
    },
    Get {
        #[command(flatten)]
        keys: KeyArguments,
        #[command(flatten)]
        options: RangeOptions,
    },
    #[command(alias = "delete")]
    Del {
        #[command(flatten)]
        keys: KeyArguments,
        #[arg(long, alias = "prev-kv")]
        prev: bool,
    },
}

fn parse_operation(line: &str) -> Result<RequestOp, String> {
    let mut words = split_words(line)?;
    if let Some(verb) = words.first_mut() {
        verb.make_ascii_lowercase();
    }
    let operation = Operation::try_parse_from(words).map_err(|error| {
        let text = error.to_string();
        let first = text.lines().next().unwrap_or_default();
        first.strip_prefix("error: ").unwrap_or(first).to_owned()
    })?;
    let request = match operation {
        Operation::Put { key, value } => {
            if key.is_empty() {
                return Err("the key is empty".to_owned());
            }
            let key = key.into_bytes().into();
            let value = value.into_bytes().into();
            Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })
        }
        Operation::Get { keys, options } => {
            Request::RequestRange(options.request(&keys).map_err(|failure| failure.message)?)
        }
        Operation::Del { keys, prev } => {
            let keys = keys.key_range().map_err(|failure| failure.message)?;
            let key = keys.key.into();
            let range_end = keys.range_end.into();
            Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: prev })
        }
    };
    Ok(RequestOp { request: Some(request) })
}

fn split_words(mut line: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    while let Some((next, rest)) = split_first_word(line.trim_start(), char::is_whitespace)? {
        words.push(next);
        line = rest;
    }
    Ok(words)
}

/// Splits off the first word and returns it with the rest. A word is quoted, with escapes in double
/// quotes, or extends to the first character for which `ends` is true.
fn split_first_word(
    text: &str,
    ends: impl Fn(char) -> bool,
) -> Result<Option<(String, &str)>, String> {
    let mut characters = text.char_indices();
    match characters.next() {
        None => Ok(None),
        Some((_, '\'')) => {
            let (inside, rest) = text[1..].split_once('\'').ok_or("unclosed quote")?;
            Ok(Some((inside.to_owned(), rest)))
        }
        Some((_, '"')) => {
            let mut out = String::new();
            while let Some((at, c)) = characters.next() {
                match c {
                    '"' => return Ok(Some((out, &text[at + 1..]))),
                    '\\' => out.push(parse_escape(&mut characters)?),
                    _ => out.push(c),
                }
            }
            Err("unclosed quote".to_owned())
        }
        Some(_) => {
            let end = text.find(ends).unwrap_or(text.len());
            let mut edges =
                text[..end].chars().next().into_iter().chain(text[..end].chars().last());
            if text.starts_with(input::is_curly_quote) {
                return Err(input::CURLY_QUOTES_ERROR.to_owned());
            }
            if let Some(c) = edges.find(|c| is_unprintable(*c)) {
                return Err(format!("`{c}` is invisible; remove it, or quote the word"));
            }
            Ok((end > 0).then(|| (text[..end].to_owned(), &text[end..])))
        }
    }
}

fn parse_escape(characters: &mut std::str::CharIndices<'_>) -> Result<char, String> {
    let unknown = |c: char| {
        format!(
            "unsupported escape `\\{c}`; for binary data use the JSON form with {{\"b64\": ..}}"
        )
    };
    match characters.next().map(|(_, c)| c) {
        Some('n') => Ok('\n'),
        Some('r') => Ok('\r'),
        Some('t') => Ok('\t'),
        Some('x') => {
            let digits: String = characters.by_ref().take(2).map(|(_, c)| c).collect();
            let code = u8::from_str_radix(&digits, 16).map_err(|_| unknown('x'))?;
            if code.is_ascii() { Ok(code.into()) } else { Err(unknown('x')) }
        }
        Some(c @ ('"' | '\\' | '\'')) => Ok(c),
        Some(c) => Err(unknown(c)),
        None => Err("unclosed quote".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_split_as_a_shell_would() {
        for (line, expected) in [
            ("put a b", &["put", "a", "b"][..]),
            ("  put 'a b'  \"c\\\"d\\n\\x41\" ", &["put", "a b", "c\"d\nA"]),
            ("put a ''", &["put", "a", ""]),
            ("put see(a) :) later", &["put", "see(a)", ":)", "later"]),
            ("", &[]),
        ] {
            assert_eq!(split_words(line).expect(line), expected, "{line}");
        }
        for line in ["put 'a", "put \"a", "put \"\\xff\"", "put \"\\q\""] {
            assert!(split_words(line).is_err(), "{line}");
        }
    }

    #[test]
    fn lease_ids_are_hexadecimal() {
        for (line, id) in [("lease(a) = 10", 16), ("lease(a) = 0", 0), ("lease(a) = 0x1f", 31)] {
            let union = parse_comparison(line).expect(line).target_union;
            assert_eq!(union, Some(TargetUnion::Lease(id)), "{line}");
        }
    }

    #[test]
    fn comparisons_take_short_names_and_any_spacing() {
        for (line, target, result) in [
            ("mod(\"a\") > \"0\"", CompareTarget::Mod, CompareResult::Greater),
            ("m(\"a\")=\"0\"", CompareTarget::Mod, CompareResult::Equal),
            ("create( \"a\" ) < 7", CompareTarget::Create, CompareResult::Less),
            ("ver(a) != 0", CompareTarget::Version, CompareResult::NotEqual),
            ("val(\"a)\") = \"(\"", CompareTarget::Value, CompareResult::Equal),
        ] {
            let compare = parse_comparison(line).expect(line);
            assert_eq!((compare.target(), compare.result()), (target, result), "{line}");
        }
    }

    #[test]
    fn errors_name_the_line() {
        for (text, expected) in [
            ("mod(\"a\") > \"x\"\n", "line 1: `x` is not an integer"),
            ("mod(\"a\") ~ \"1\"\n", "line 1: `~` is not a comparison operator"),
            ("size(\"a\") = \"1\"\n", "line 1: `size` cannot be compared"),
            ("mod(\"\") = \"1\"\n", "line 1: the key is empty"),
            ("a = b\n", "line 1: a comparison looks like"),
            ("\nput a\n", "line 2: the following required arguments"),
            ("\nfetch a\n", "line 2: unrecognized subcommand 'fetch'"),
            ("\nget ''\n", "line 2: the key is empty"),
            ("\n\n\nget a\n", "line 4: a transaction has only three lists"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.starts_with(expected), "{text:?}: {error}");
        }
    }
}
