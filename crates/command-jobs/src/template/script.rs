//! Reads a shell script as far as its replacement strings need: words, quotes and commands.
//!
//! Each place starts as refused, and is accepted only when the reader arrives at it. An input is
//! never part of the text that is read, because the script refers to it by a variable.

use std::collections::BTreeMap;
use std::ops::Range;

use super::place::{AllowedValues, InsertionPoint, PLACEHOLDER, Refusal, Role};
use super::shells::{self, is_among};
use super::words::{Reader, Word, variable_name};

/// The words after which a command can start.
const KEYWORDS: &str =
    "! { } if then elif else fi while until do done time coproc command builtin exec";
/// The commands whose arguments lose their meaning if they are repeated.
const UNREPEATABLE_COMMANDS: &str = "case declare export local readonly typeset";
/// Longer operators come first.
const REDIRECTIONS: [&str; 12] =
    ["<<<", "<<-", "&>>", "<<", "&>", ">>", ">&", "<&", ">|", "<>", "<", ">"];

/// A script with replacement strings.
#[derive(Clone, Debug)]
pub(super) struct Script {
    /// Has a [`PLACEHOLDER`] for each replacement string.
    pub(super) text: Vec<u8>,
    /// By position in `text`.
    pub(super) places: BTreeMap<usize, InsertionPoint>,
    /// Whether it expands `$1`, `$@` or `$*`.
    pub(super) reads_arguments: bool,
}

impl Script {
    /// `is_minimal` says that the shell may lack the syntax of bash.
    pub(super) fn read(text: Vec<u8>, is_minimal: bool) -> Self {
        let mut reader = Reader::new(&text, is_minimal);
        reader.read_commands(ListEnd::Text);
        if reader.is_unclear {
            reader.restrict_values(0..text.len(), AllowedValues::Nothing(Refusal::Unclear));
        }
        let Reader { places, reads_arguments, .. } = reader;
        Self { text, places, reads_arguments }
    }
}

/// What ends a list of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListEnd {
    Text,
    Parenthesis,
}

/// The state of one list of commands.
#[derive(Default)]
struct CommandList {
    command: Command,
    /// The here-documents that start after this line.
    documents: Vec<HereDocument>,
    /// The subshells and `case`s that are open. Each gives `)` another meaning.
    open: Vec<Block>,
}

#[derive(Default)]
struct Command {
    /// From the program on, without keywords, assignments and redirections.
    words: Vec<Word>,
    documents: Vec<HereDocument>,
    here_strings: Vec<Range<usize>>,
    /// The position of `&>`, where a minimal shell starts another command.
    split_at: Option<usize>,
}

struct HereDocument {
    delimiter: Vec<u8>,
    strips_tabs: bool,
    expands: bool,
}

#[derive(PartialEq, Eq)]
enum Block {
    Subshell,
    Case,
}

impl Reader<'_> {
    /// Reads commands, and what ends them.
    pub(super) fn read_commands(&mut self, end: ListEnd) {
        let mut list = CommandList::default();
        loop {
            self.skip_blanks();
            let separator = match self.rest() {
                [] => None,
                [b'(', b'(', ..] if self.read_arithmetic_command() => {
                    self.end_command(&mut list);
                    continue;
                }
                [b'<' | b'>', next, ..] | [b'&', next @ b'>', ..] if *next != b'(' => {
                    self.read_redirection(&mut list.command);
                    continue;
                }
                [separator @ (b'\n' | b';' | b'&' | b'|' | b'(' | b')'), ..] => Some(*separator),
                _ => {
                    self.read_command_word(&mut list.command);
                    continue;
                }
            };

            self.end_command(&mut list);
            self.skip(1);
            match (separator, list.open.last()) {
                (Some(b'\n'), _) => {
                    list.documents.drain(..).for_each(|document| self.read_here_document(&document))
                }
                (Some(b'('), _) => list.open.push(Block::Subshell),
                (Some(b')'), Some(Block::Subshell)) => drop(list.open.pop()),
                (None, _) | (Some(b')'), None) => {
                    self.is_unclear |= separator.is_some() != (end == ListEnd::Parenthesis);
                    self.is_unclear |= !list.documents.is_empty();
                    return;
                }
                _ => {}
            }
        }
    }

    /// Reads `(( ))`. Reads nothing and returns `false` if those are two subshells.
    fn read_arithmetic_command(&mut self) -> bool {
        let before = (self.at, self.is_unclear);
        self.skip(2);
        self.read_arithmetic(b'(', b')');

        let is_closed = self.eat(b")");
        if is_closed {
            self.assign_role(&(before.0..self.at), &Role::Single);
        } else {
            (self.at, self.is_unclear) = before;
        }
        is_closed
    }

    fn read_command_word(&mut self, command: &mut Command) {
        let word = self.read_word();
        let source = &self.text[word.range.clone()];
        let is_descriptor =
            source.iter().all(u8::is_ascii_digit) && matches!(self.rest(), [b'<' | b'>', ..]);

        let names_function = matches!(&command.words[..], [only] if only.text == b"function");
        if names_function {
            command.words.clear();
        }

        if source.is_empty() {
            self.is_unclear = true;
            self.skip(1);
        } else if is_descriptor || names_function {
            self.assign_role(&word.range, &Role::Single);
        } else if !command.words.is_empty() {
            command.words.push(word);
        } else if source == b"[[" {
            self.read_double_brackets();
        } else if is_assignment(source) {
            self.restrict_subscript(&word);
            self.assign_role(&word.range, &Role::Single);
        } else if is_assignment(&placeholders_as_letters(source)) {
            self.restrict_values(word.range.clone(), AllowedValues::Nothing(Refusal::InName));
            self.assign_role(&word.range, &Role::Single);
        } else if !is_among(source, KEYWORDS) {
            command.words.push(word);
        }
    }

    /// Reads up to `]]`. Operators do not end a command there.
    fn read_double_brackets(&mut self) {
        let start = self.at;
        let mut words = Vec::new();
        let mut first_operator = None;

        while !self.rest().is_empty() {
            let word = self.read_word();
            match &self.text[word.range.clone()] {
                b"]]" => break,
                [] if matches!(self.rest(), [b' ' | b'\t', ..]) => self.skip(1),
                [] => {
                    first_operator.get_or_insert(self.at);
                    self.skip(1);
                }
                _ => words.push(word),
            }
        }

        for pair in words.windows(2) {
            for (operator, operand) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
                if is_among(&operator.text, "-eq -ne -lt -le -gt -ge") {
                    self.restrict_unclaimed(operand.range.clone(), AllowedValues::Number);
                }
            }
            if pair[0].text == b"-v" {
                self.restrict_unclaimed(pair[1].range.clone(), AllowedValues::Plain);
            }
        }

        if let Some(operator) = first_operator.filter(|_| self.is_minimal) {
            self.restrict_unclaimed(operator..self.at, AllowedValues::Nothing(Refusal::BashSyntax));
        }
        self.assign_role(&(start..self.at), &Role::Single);
    }

    fn read_redirection(&mut self, command: &mut Command) {
        let start = self.at;
        let operator = REDIRECTIONS.into_iter().find(|operator| self.eat(operator.as_bytes()));
        self.skip_blanks();
        let Word { range, text } = self.read_word();

        match operator.unwrap_or_default() {
            operator @ ("<<" | "<<-") => {
                self.restrict_values(
                    range.clone(),
                    AllowedValues::Nothing(Refusal::LiteralDocument),
                );
                let strips_tabs = operator == "<<-";
                let expands = self.text[range.clone()] == text;
                let document = HereDocument { delimiter: text, strips_tabs, expands };
                command.documents.push(document);
            }
            "<<<" => command.here_strings.push(range.clone()),
            // Bash expands this word twice.
            ">&" => self.restrict_values(range.clone(), AllowedValues::Plain),
            "&>" | "&>>" => drop(command.split_at.get_or_insert(start)),
            _ => {}
        }

        self.assign_role(&range, &Role::Single);
    }

    /// Gives the places of a complete command their roles.
    fn end_command(&mut self, list: &mut CommandList) {
        let Command { words, documents, here_strings, split_at } =
            std::mem::take(&mut list.command);

        let texts: Vec<&[u8]> = words.iter().map(|word| &word.text[..]).collect();
        match &texts[..] {
            [b"case", _, ..] => list.open.push(Block::Case),
            [b"esac", ..] => drop(list.open.pop_if(|block| *block == Block::Case)),
            [b"printf", b"%q" | b"%q ", ..] => {
                self.escaped.push(words[0].range.start..words[words.len() - 1].range.end);
            }
            [b"declare" | b"local" | b"typeset", [b'-', options @ ..], names @ ..]
                if options.contains(&b'A') =>
            {
                self.maps.extend(names.iter().map(|name| variable_name(name).to_vec()));
            }
            _ => {}
        }

        for (index, (word, usage)) in words.iter().zip(shells::usages(&texts)).enumerate() {
            // The elements of an array are never parsed again.
            if word.text.ends_with(b"=()") {
                self.restrict_unclaimed(word.range.clone(), usage.accepts);
            } else {
                self.restrict_unescaped(word.range.clone(), usage.accepts);
            }

            if self.is_minimal && split_at.is_some_and(|split| split < word.range.start) {
                self.restrict_values(
                    word.range.clone(),
                    AllowedValues::Nothing(Refusal::BashSyntax),
                );
            }

            let role = match index {
                0 => Role::Program,
                _ if usage.repeats && !is_among(texts[0], UNREPEATABLE_COMMANDS) => {
                    Role::Argument(word.range.clone())
                }
                _ => Role::Single,
            };
            self.assign_role(&word.range, &role);
        }

        let is_code = shells::runs_stdin_as_script(&texts);
        for range in here_strings.into_iter().filter(|_| is_code) {
            self.restrict_unescaped(range, AllowedValues::Plain);
        }
        list.documents.extend(documents);
    }

    /// Reads the lines of a here-document, and its delimiter.
    fn read_here_document(&mut self, document: &HereDocument) {
        let start = self.at;
        let mut end = self.text.len();
        let mut is_continued = false;

        for line in self.rest().split_inclusive(|byte| *byte == b'\n') {
            let line_start = self.at;
            self.skip(line.len());
            let line = line.strip_suffix(b"\n").unwrap_or(line);
            let tabs =
                line.iter().take_while(|byte| **byte == b'\t' && document.strips_tabs).count();
            if !is_continued && line[tabs..] == document.delimiter {
                end = line_start;
                break;
            }
            let backslashes = line.iter().rev().take_while(|byte| **byte == b'\\').count();
            is_continued = document.expands && backslashes % 2 == 1;
        }

        self.read_within(start..end, |reader| {
            if document.expands {
                reader.read_expanding_text(None, &mut Vec::new())
            } else {
                reader.refuse(start..end, Refusal::LiteralDocument)
            }
        });
        // Its reader is often a shell or an interpreter, at once or through a pipe or a file.
        self.restrict_unclaimed(start..end, AllowedValues::Plain);
        self.assign_role(&(start..end), &Role::Single);
    }
}

/// Replaces each [`PLACEHOLDER`] with a letter, to see what the word could become.
fn placeholders_as_letters(word: &[u8]) -> Vec<u8> {
    word.iter().map(|byte| if *byte == PLACEHOLDER { b'a' } else { *byte }).collect()
}

fn is_assignment(word: &[u8]) -> bool {
    let name = variable_name(word).len();
    match &word[name..] {
        [b'=', ..] | [b'+', b'=', ..] => name > 0,
        [b'[', rest @ ..] => name > 0 && rest.contains(&b'='),
        _ => false,
    }
}
