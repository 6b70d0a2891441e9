//! Reads the text of a crontab. It refuses a line that crons read in different ways.

use std::collections::BTreeMap;

use althing::queue::GroupName;
use althing::schedule::Cron;
use althing::schedule::crontab::Line;
use althing_engine_api::support::hash::hash;

use crate::failure::Failure;

const ENTRIES_MAX: usize = 500;
/// The number of refused lines that one error names.
const FAULTS_MAX: usize = 20;
const VARIABLES_MAX: usize = 500;
/// The start of a comment that names the next entry.
const NAME_COMMENT: &str = "althing-name:";
const BLANKS: [char; 2] = [' ', '\t'];

/// One line with times and a command.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) line: usize,
    /// The name of its schedule, unless the stored crontab knows it by another.
    pub(super) name: String,
    /// What the stored crontab keeps of it.
    pub(super) stored: Line,
    pub(super) cron: Cron,
    /// Whether the file or the command line has named the zone.
    pub(super) has_zone: bool,
    pub(super) user: Option<String>,
    pub(super) script: String,
    pub(super) input: String,
    /// The variables that the lines above it set.
    pub(super) variables: BTreeMap<String, String>,
}

/// The state between two lines.
#[derive(Default)]
pub(super) struct Reader<'a> {
    /// The first part of each name.
    prefix: &'a str,
    zone: Option<&'a str>,
    has_users: bool,
    variables: BTreeMap<String, String>,
    next_name: Option<String>,
    entries: Vec<Entry>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(prefix: &'a str, zone: Option<&'a str>, has_users: bool) -> Self {
        Self { prefix, zone, has_users, ..Self::default() }
    }

    pub(super) fn read(mut self, bytes: &[u8]) -> Result<Vec<Entry>, Failure> {
        let lines = (1..).zip(bytes.split(|byte| *byte == b'\n'));
        all_lines(lines.map(|(number, line)| (number, self.read_line(number, line))))?;
        if self.entries.is_empty() {
            return refuse("the crontab has no entry", "add a line such as `30 2 * * * ./backup`");
        }
        Ok(self.entries)
    }

    fn read_line(&mut self, number: usize, bytes: &[u8]) -> Result<(), Failure> {
        let line = String::from_utf8_lossy(bytes);
        let line = line.trim_start_matches(althing_text::MARK).trim_ascii();
        let comment = line.strip_prefix('#');
        if line.contains(['\0', '\r']) || comment.is_none() && str::from_utf8(bytes).is_err() {
            return refuse("this is no line of UTF-8", "save the file as UTF-8, with LF or CRLF");
        }
        // A name must not pass to the entry after one that is commented out.
        let name = self.next_name.take();
        if let Some(comment) = comment {
            let name = comment.trim().strip_prefix(NAME_COMMENT);
            self.next_name = name.map(|name| name.trim().to_owned());
            Ok(())
        } else if !line.is_empty() && assignment(line).is_none() {
            self.add_entry(number, line, name)
        } else if name.is_some() {
            refuse("no entry follows the name", "put the name directly above its entry")
        } else {
            assignment(line).map_or(Ok(()), |(name, value)| self.set_variable(name, value))
        }
    }

    fn set_variable(&mut self, name: &str, written: &str) -> Result<(), Failure> {
        let value = unquote(written)?;
        match name {
            "RANDOM_DELAY" if value != "0" => {
                let hint = "remove the line, and start a command with `sleep` if it must wait";
                return refuse("Althing delays no tick at random", hint);
            }
            "CRON_TZ" if !value.is_empty() => drop(Cron::new("@daily")?.zone(value)?),
            _ => {}
        }
        self.variables.insert(name.to_owned(), value.to_owned());
        check_count(self.variables.len(), VARIABLES_MAX, "variables")
    }

    fn add_entry(
        &mut self,
        line: usize,
        mut rest: &str,
        name: Option<String>,
    ) -> Result<(), Failure> {
        let own_zone = self.variables.get("CRON_TZ").filter(|zone| !zone.is_empty());
        let zone = own_zone.map(String::as_str).or(self.zone);
        let cron = take_times(&mut rest)?.zone(zone.unwrap_or("UTC"))?;
        let user = self.has_users.then(|| take_word(&mut rest).to_owned());
        let (script, input) = split_command(rest)?;
        let is_named = name.is_some();
        let name = name.unwrap_or_else(|| derive_name(&cron, user.as_deref(), rest));
        let mut name = format!("{}.{name}", self.prefix);

        let variables = self.variables.clone();
        let environment =
            String::from_iter(variables.iter().map(|(name, value)| format!("{name}={value}\n")));
        let differs = |twin: &Entry| twin.name == name && twin.variables != variables;
        if !is_named && self.entries.iter().any(differs) {
            name += &format!("-{:04x}", hash(&environment) as u16);
        }
        if self.prefix.is_empty() || name.ends_with('.') || GroupName::new(&name, "a").is_err() {
            let hint = "use up to 80 ASCII letters, digits, `-`, `_` and `.`";
            return refuse(&format!("invalid schedule name {name:?}"), hint);
        }
        if let Some(twin) = self.entries.iter().find(|entry| entry.name == name) {
            let hint = format!("put `# {NAME_COMMENT} NAME` with a new name above one of them");
            return refuse(&format!("line {} has the name `{name}` too", twin.line), &hint);
        }
        let has_zone = zone.is_some();
        let stored =
            Line::new(&name, &cron, (&program_of(rest), rest), &environment).named(is_named);
        self.entries.push(Entry {
            line,
            name,
            stored,
            cron,
            has_zone,
            user,
            script,
            input,
            variables,
        });
        check_count(self.entries.len(), ENTRIES_MAX, "entries")
    }
}

/// Returns what each numbered line has given, or the first failure with the messages of the others.
pub(super) fn all_lines<T>(
    results: impl Iterator<Item = (usize, Result<T, Failure>)>,
) -> Result<Vec<T>, Failure> {
    let mut values = Vec::new();
    let mut failures = results.filter_map(|(number, result)| {
        let failure = result.map(|value| values.push(value)).err()?;
        Some(Failure { message: format!("line {number}: {}", failure.message), ..failure })
    });
    let Some(first) = failures.next() else {
        drop(failures);
        return Ok(values);
    };
    let others = failures.take(FAULTS_MAX - 1).map(|it| format!("also {}", it.message));
    let hint = Vec::from_iter(first.hint.clone().into_iter().chain(others)).join("; ");
    Err(first.hint(hint))
}

fn refuse<T>(message: &str, hint: &str) -> Result<T, Failure> {
    Err(Failure::usage(message).hint(hint))
}

fn check_count(count: usize, limit: usize, what: &str) -> Result<(), Failure> {
    if count > limit {
        return refuse(&format!("the crontab has more than {limit} {what}"), "split it");
    }
    Ok(())
}

fn starts_name(character: char) -> bool {
    character.is_ascii_alphabetic() || character == '_'
}

fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once('=')?;
    let name = name.trim_ascii();
    (name.starts_with(starts_name) && !name.contains(BLANKS)).then(|| (name, value.trim_ascii()))
}

fn unquote(written: &str) -> Result<&str, Failure> {
    let quote = written.chars().next().filter(|it| ['"', '\''].contains(it));
    let value = match quote {
        Some(quote) => written[1..].strip_suffix(quote).filter(|it| !it.contains(quote)),
        None => Some(written).filter(|it| !it.contains(" #") && !it.contains("\t#")),
    };
    let Some(value) = value else {
        let hint = "quote the whole value, and put a comment on a line of its own";
        return refuse("the end of the value is unclear", hint);
    };
    let expands = |rest: &str| rest.starts_with(|it| starts_name(it) || "{(".contains(it));
    if quote != Some('\'') && value.split('$').skip(1).any(expands) {
        let hint = "write the value out, or put it in single quotes to keep the `$`";
        return refuse("only some crons expand a `$` in a value", hint);
    }
    Ok(value)
}

fn take_word<'a>(rest: &mut &'a str) -> &'a str {
    let (word, after) = rest.split_once(BLANKS).unwrap_or((rest, ""));
    *rest = after.trim_ascii_start();
    word
}

fn take_times(rest: &mut &str) -> Result<Cron, Failure> {
    let expression = match take_word(rest) {
        "@reboot" => {
            let hint = "start the command as a service, under `althing lock` if only one may run";
            return refuse("`@reboot` has no meaning for several machines", hint);
        }
        "@midnight" => "@daily".to_owned(),
        name if name.starts_with('@') => name.to_owned(),
        word if word.starts_with(starts_name) => {
            let hint = "write `NAME=VALUE`, or `MINUTE HOUR DAY MONTH WEEKDAY COMMAND` on one line";
            return refuse("this is neither a variable nor an entry", hint);
        }
        minute => format!("{minute} {}", [(); 4].map(|()| take_word(rest)).join(" ")),
    };
    let next = rest.split(BLANKS).next().unwrap_or_default();
    if !next.is_empty() && next.chars().all(|it| it.is_ascii_digit() || "*?,-/".contains(it)) {
        let hint = "write five; for seconds, use `althing cron NAME EXPRESSION -- COMMAND`";
        return refuse("the times have too many fields", hint);
    }
    Ok(Cron::new(&expression)?)
}

/// Returns the script and its standard input. The first `%` separates them, and the others end
/// lines of the input.
fn split_command(command: &str) -> Result<(String, String), Failure> {
    let mut text = String::new();
    let mut is_escaped = false;
    for character in command.chars() {
        if character == '%' && is_escaped {
            text.pop();
        }
        text.push(if character == '%' && !is_escaped { '\n' } else { character });
        is_escaped = character == '\\' && !is_escaped;
    }
    let (script, input) = text.split_once('\n').unwrap_or((&text, ""));
    if is_escaped {
        refuse("a `\\` does not continue a line of a crontab", "write the command on one line")
    } else if script.is_empty() || script.starts_with('#') {
        refuse("the entry has no command", "write it after the times, and after a user if any")
    } else if script.starts_with('-') {
        refuse("Althing has no options for one entry", "remove the option before the command")
    } else if script.ends_with('+') && !input.is_empty() {
        refuse("a `%` ends the command, and starts its input", "write `\\%`, as in `date +\\%F`")
    } else {
        Ok((script.to_owned(), input.lines().flat_map(|line| [line, "\n"]).collect()))
    }
}

/// Returns the program's name and a hash of the entry. Stored schedules have this name, so it must
/// never change, or a tick runs twice.
fn derive_name(cron: &Cron, user: Option<&str>, command: &str) -> String {
    let whole = [cron.expression(), cron.zone_name(), user.unwrap_or_default(), command];
    format!("{}-{:08x}", program_of(command), hash(&whole.join("\n")) as u32)
}

fn program_of(command: &str) -> String {
    let main = command.split_once("&&").filter(|_| command.starts_with("cd "));
    let mut words = main.map_or(command, |it| it.1).split_ascii_whitespace();
    let program = words.find(|it| !it.contains('=')).and_then(|it| it.rsplit('/').next());
    let is_kept = |it: &char| it.is_ascii_alphanumeric() || "-_.".contains(*it);
    program.unwrap_or_default().chars().filter(is_kept).take(24).collect()
}
