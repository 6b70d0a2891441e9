//! Finds the stored entry that a line of a file continues.

use std::collections::{BTreeMap, BTreeSet};

use althing_engine_api::support::hash::hash;
use serde::{Deserialize, Serialize};

use crate::queue::redact_url_credentials;
use crate::schedule::Cron;

/// The stored part of a command. It keeps 500 entries within the limit of a key.
const COMMAND_BYTES_MAX: usize = 300;

/// One entry of a crontab.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Line {
    /// The name of its schedule. Unless it `is_named`, that of an earlier entry can replace it.
    pub(super) name: String,
    #[serde(skip)]
    is_named: bool,
    times: String,
    program: String,
    /// For people to read.
    pub(super) command: String,
    /// It ignores how far apart the words are.
    command_hash: u32,
    variables_hash: u32,
    /// That of the exact command and its variables. Only a process's own lines have it.
    #[serde(skip)]
    version: u64,
}

impl Line {
    /// Describes a line. `variables` is any text that differs if its environment does.
    pub fn new(name: &str, cron: &Cron, (program, command): (&str, &str), variables: &str) -> Self {
        let words = Vec::from_iter(command.split_ascii_whitespace()).join(" ");
        let shown = redact_url_credentials(&words);
        Self {
            name: name.to_owned(),
            is_named: false,
            times: format!("{} {}", cron.expression(), cron.zone_name()),
            program: program.to_owned(),
            command: shown[..shown.floor_char_boundary(COMMAND_BYTES_MAX)].to_owned(),
            command_hash: hash(&words) as u32,
            variables_hash: hash(variables) as u32,
            version: hash(&format!("{variables}\0{command}")),
        }
    }

    /// Sets whether the file itself gives the name.
    #[must_use]
    pub fn named(self, is_named: bool) -> Self {
        Self { is_named, ..self }
    }

    pub(in crate::schedule) fn version(&self) -> String {
        format!("{:016x}", self.version)
    }

    pub(super) fn has_text_of(&self, other: &Self) -> bool {
        (&self.times, self.command_hash) == (&other.times, other.command_hash)
    }

    /// One of the two can start the program through a wrapper, such as `nice`.
    fn runs_program_of(&self, other: &Self) -> bool {
        self.program == other.program
            || self.command.contains(&other.program)
            || other.command.contains(&self.program)
    }
}

/// What two versions of an entry have in common, from the most telling.
const LIKENESSES: [fn(&Line) -> String; 5] = [
    |line| format!("{} {} {}", line.times, line.command_hash, line.variables_hash),
    |line| format!("{} {}", line.times, line.command_hash),
    |line| line.command_hash.to_string(),
    |line| format!("{} {}", line.times, line.program),
    |line| line.times.clone(),
];

/// Returns each line with the name of its schedule, and with the stored entry that it continues.
pub(super) fn resolve<'a>(
    lines: &[Line],
    stored: &'a [Line],
    retired: &[Line],
) -> Vec<(Line, Option<&'a Line>)> {
    let predecessors = find_predecessors(lines, stored);

    // Another program under the former name would mislead, so it takes over only the pause.
    let kept_name = |line: &Line, predecessor: Option<&Line>| {
        let same_program = predecessor.filter(|earlier| line.runs_program_of(earlier));
        let known = same_program.or_else(|| retired.iter().find(|known| known.has_text_of(line)));
        if line.is_named { Some(line.name.clone()) } else { known.map(|known| known.name.clone()) }
    };
    let mut names = Vec::from_iter(
        lines.iter().zip(&predecessors).map(|(line, earlier)| kept_name(line, *earlier)),
    );

    let mut taken = BTreeSet::from_iter(
        lines.iter().filter(|line| line.is_named).map(|line| line.name.clone()),
    );
    for (name, _) in names.iter_mut().zip(lines).filter(|(_, line)| !line.is_named) {
        name.take_if(|name| !taken.insert(name.clone()));
    }

    let resolve = |((line, name), predecessor): ((&Line, Option<String>), _)| {
        let name = name.unwrap_or_else(|| take_free_name(&line.name, &mut taken));
        (Line { name, is_named: true, ..line.clone() }, predecessor)
    };
    lines.iter().zip(names).zip(predecessors).map(resolve).collect()
}

/// Pairs a line with an entry only if no other of either is as alike.
fn find_predecessors<'a>(lines: &[Line], stored: &'a [Line]) -> Vec<Option<&'a Line>> {
    let by_name =
        |line: &Line| stored.iter().find(|entry| line.is_named && entry.name == line.name);
    let mut found = Vec::from_iter(lines.iter().map(by_name));

    for likeness in LIKENESSES {
        let paired = BTreeSet::from_iter(found.iter().flatten().map(|entry| &entry.name));
        let mut alike = BTreeMap::<String, (Vec<usize>, Vec<&Line>)>::new();
        for (index, line) in lines.iter().enumerate().filter(|(index, _)| found[*index].is_none()) {
            alike.entry(likeness(line)).or_default().0.push(index);
        }
        for entry in stored.iter().filter(|entry| !paired.contains(&entry.name)) {
            alike.entry(likeness(entry)).or_default().1.push(entry);
        }

        for (indexes, entries) in alike.into_values() {
            if let ([index], [entry]) = (&indexes[..], &entries[..]) {
                found[*index] = Some(*entry);
            }
        }
    }
    found
}

/// An edited entry can have kept the name that a new line with its former text would get.
fn take_free_name(wanted: &str, taken: &mut BTreeSet<String>) -> String {
    let others = (2..).map(|number| format!("{wanted}-{number}"));
    let mut candidates = std::iter::once(wanted.to_owned()).chain(others);
    candidates.find(|name| taken.insert(name.clone())).expect("there are more numbers than lines")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes `HOUR COMMAND` for each line, which is also its name.
    fn file(lines: &[&str]) -> Vec<Line> {
        let line = |text: &&str| {
            let (hour, command) = text.split_once(' ').expect("a command");
            let cron = Cron::new(&format!("0 {hour} * * *")).expect("it is valid");
            Line::new(text, &cron, (command.split(' ').next().unwrap_or_default(), command), "")
        };
        lines.iter().map(line).collect()
    }

    #[test]
    fn an_edit_keeps_the_name_unless_two_entries_are_as_alike() {
        let stored = file(&["1 backup a", "1 backup b", "2 report"]);
        for (lines, expected) in [
            (&["2 report", "1 backup  b", "1 backup a"][..], "2 report, 1 backup b, 1 backup a"),
            (&["1 backup a 2>&1", "1 backup b", "3 report"], "1 backup a, 1 backup b, 2 report"),
            (&["1 backup c", "1 backup d", "4 report -v"], "1 backup c, 1 backup d, 4 report -v"),
            (&["2 nice report"], "2 report"),
            (&["2 sweep"], "2 sweep"),
        ] {
            let resolved = resolve(&file(lines), &stored, &[]);
            let names = Vec::from_iter(resolved.iter().map(|(line, _)| &*line.name));
            assert_eq!(names.join(", "), expected);
        }
        assert_eq!(resolve(&file(&["2 sweep"]), &stored, &[])[0].1, stored.last());
    }

    #[test]
    fn a_new_line_never_shares_the_name_that_an_edited_one_has_kept() {
        let edited = resolve(&file(&["1 backup -v"]), &file(&["1 backup"]), &[]).remove(0).0;
        let stored = [edited];
        let resolved = resolve(&file(&["1 backup", "1 backup -v"]), &stored, &[]);
        assert_eq!([0, 1].map(|index| &*resolved[index].0.name), ["1 backup-2", "1 backup"]);
    }
}
