//! Finds the failures that are alike.

use std::collections::BTreeMap;
use std::fmt;

use althing_work::queue::{Peeked, headline};

use super::describe;
use super::registry::UNKNOWN_TASK_REASON;

const NO_RECORDED_ERROR: &str = "no error is recorded, as after a crash of the worker";

/// Why an attempt has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cause {
    /// The name of the task, if the message is one.
    pub task: Option<String>,
    /// The one line of the reason that says the most.
    pub headline: String,
    /// What similar failures share: the type of the error, or its text without numbers and names.
    pub kind: String,
}

impl Cause {
    /// Reads the reason of a failure.
    pub fn new(task: Option<String>, reason: &str) -> Self {
        let headline = headline(reason);
        Self { task, kind: error_kind(&headline), headline }
    }

    /// Returns the cause of the last failure of a message that has had one.
    pub fn of(peeked: &Peeked) -> Self {
        let task = peeked.attempt.as_ref().and_then(|attempt| attempt.task.clone());
        let task = task.or_else(|| Some(describe(&peeked.message.body)?.0));
        let error = peeked.attempt.as_ref().and_then(|attempt| attempt.error.as_deref());
        Self::new(task, peeked.reason.as_deref().or(error).unwrap_or(NO_RECORDED_ERROR))
    }

    /// Returns whether a worker has left the message to others, because it lacks the task.
    pub fn is_unknown_task(&self) -> bool {
        self.headline.starts_with(UNKNOWN_TASK_REASON)
    }

    /// Groups items by the task and the kind of their cause. The largest group comes first.
    pub fn group<T>(items: impl IntoIterator<Item = (Self, T)>) -> Vec<(Self, Vec<T>)> {
        let mut groups = BTreeMap::new();
        for (cause, item) in items {
            let key = (cause.task.clone(), cause.kind.clone());
            groups.entry(key).or_insert((cause, Vec::new())).1.push(item);
        }

        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort_by_key(|(_, items)| std::cmp::Reverse(items.len()));
        groups
    }
}

/// Prints the task and the headline.
impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.task.iter().try_for_each(|task| write!(f, "{task}: "))?;
        f.write_str(&self.headline)
    }
}

/// Returns the name of the error's type, or else the headline with its variable parts masked.
fn error_kind(headline: &str) -> String {
    let start = headline.split(": ").next().unwrap_or_default();
    let name = start.rsplit('.').next().unwrap_or_default();
    // `Error` and `Exception` alone say nothing, so a type has a capital after a small letter.
    let is_camel_case = name
        .as_bytes()
        .windows(2)
        .skip(1)
        .any(|pair| pair[0].is_ascii_uppercase() && pair[1].is_ascii_lowercase());
    if is_camel_case
        && start
            .chars()
            .all(|character| character.is_ascii_alphabetic() || "._".contains(character))
    {
        return start.to_owned();
    }

    let mut masked = Vec::new();
    let mut is_quoted = false;
    for word in headline.split_whitespace() {
        let is_quote = |character: char| "'\"`".contains(character);
        is_quoted |= word.starts_with(is_quote);
        let varies = is_quoted
            || word
                .contains(|character: char| character.is_ascii_digit() || "/@".contains(character));
        masked.push(if varies { "#" } else { word });
        is_quoted &= !word.trim_start_matches(is_quote).contains(is_quote);
    }

    masked.dedup();
    masked.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_alike_apart_from_numbers_and_names() {
        let reasons = [
            "Error: disk full",
            "KeyError: 'a'",
            "order 7001 of 'Ann Lee' does not exist",
            "Error: no route",
            "order 9f-c of 'Bo' does not exist",
            "KeyError: b",
            "order 2 of c@d does not exist",
        ];
        let groups = Cause::group(reasons.iter().map(|it| Cause::new(None, it)).zip(0..));
        let groups = Vec::from_iter(groups.into_iter().map(|it| it.1));
        assert_eq!(groups, [&[2, 4, 6][..], &[1, 5], &[0], &[3]]);
    }
}
