//! Turns lists, files and standard input into the inputs of tasks.

mod batches;
mod columns;
mod lists;

use std::ffi::OsStr;
use std::num::NonZero;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use althing_command_jobs::stored::{Input, Text, rows};
use althing_command_jobs::template::{Syntax, Template, Values, has_shell_syntax};
use clap::Args;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use regex_lite::Regex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use self::batches::Batching;
use self::columns::{Columns, Quotes};
pub(super) use self::lists::Sources;
use self::lists::{Reading, Rows};
use super::needs::exported_function;
use crate::failure::Failure;
use crate::input::Separator;
use crate::output::{printable_truncated, shell_quote};
use crate::runtime::blocking;

/// The time and the number of bytes up to which inputs are checked before the first task. Standard
/// input may never end.
const CHECK_AHEAD_MAX: (Duration, usize) = (Duration::from_secs(2), 16 << 20);
/// The number of tasks that wait between the reading thread and the submission.
const BUFFERED_MAX: usize = 1000;

/// The input of each task.
pub(super) type Inputs = BoxStream<'static, Result<Input, Failure>>;

/// The options that say where inputs come from, and how they become tasks.
#[derive(Args, Debug)]
#[command(next_help_heading = "Inputs")]
pub(super) struct InputArguments {
    /// Read a list from this file, as :::: does; can be repeated
    #[arg(short = 'a', long, value_name = "FILE")]
    pub(super) arg_file: Vec<PathBuf>,
    /// Pair the lists line by line instead of combining them; a shorter one repeats
    #[arg(long, alias = "xapply")]
    link: bool,
    /// Inputs end with a zero byte, as from `find -print0`
    #[arg(short = '0', long)]
    null: bool,
    /// Inputs end with this character
    #[arg(short, long, value_name = "CHARACTER", value_parser = parse_delimiter)]
    #[arg(conflicts_with = "null")]
    delimiter: Option<u8>,
    /// Split each input into columns at this regular expression; a column can be in quotes
    #[arg(short = 'C', long, value_name = "REGEX")]
    colsep: Option<String>,
    /// Inputs are CSV: --colsep defaults to a comma, and a quoted column can have line ends
    #[arg(long)]
    csv: bool,
    /// Quotes in columns are ordinary characters
    #[arg(long, requires = "colsep", conflicts_with = "csv")]
    keep_quotes: bool,
    /// The first line of each list names its columns, for {NAME}; --colsep defaults to a tab
    #[arg(long, value_name = ":", num_args = 0..=1, default_missing_value = ":")]
    #[arg(value_parser = [":"], hide_possible_values = true)]
    header: Option<String>,
    /// Leave out the first line
    #[arg(long)]
    skip_first_line: bool,
    /// Inputs per command; each word with a replacement string is repeated for them
    #[arg(long, value_name = "COUNT")]
    #[arg(conflicts_with_all = ["max_args", "max_replace_args", "fills_repeating", "fills"])]
    batch: Option<NonZero<u16>>,
    /// Inputs per command, as the columns of one input
    #[arg(short = 'n', long, value_name = "COUNT", conflicts_with = "max_replace_args")]
    max_args: Option<u16>,
    /// Like --batch, and {2} is the second input; with 0, the command gets none
    #[arg(short = 'N', long, value_name = "COUNT")]
    max_replace_args: Option<u16>,
    /// Like -N, with as many inputs as fit, spread over the slots
    #[arg(short = 'X', conflicts_with = "fills")]
    fills_repeating: bool,
    /// Like -n, with as many inputs as fit, spread over the slots
    #[arg(short = 'm')]
    fills: bool,
    /// Skip empty words also when there are several lists
    #[arg(short = 'r', long, hide = true)]
    no_run_if_empty: bool,
}

/// Lists whose headers have been read.
pub(super) struct Opened {
    rows: Rows,
    /// The part of the syntax that depends on the inputs.
    pub(super) syntax: Syntax,
    has_columns: bool,
}

impl Opened {
    /// Returns whether `{}` can stand for several values.
    pub(super) const fn has_several_values(&self) -> bool {
        self.has_columns || self.syntax.splits_columns
    }
}

impl InputArguments {
    /// Reads the headers, and all lists but the first.
    pub(super) async fn open(&self, sources: Sources) -> Result<Opened, Failure> {
        let separator = self.null.then_some(0).or(self.delimiter);
        let quotes = match (self.csv, self.keep_quotes) {
            (true, _) => Quotes::Csv,
            (false, true) => Quotes::Text,
            (false, false) => Quotes::WithinLine,
        };
        let reading = Reading {
            separator: separator.map_or(Separator::Line, Separator::Byte),
            columns: self.column_separator()?.map(|it| Columns::new(it, quotes)),
            has_header: self.header.is_some(),
            skips_first: self.skip_first_line,
            keeps_empty_words: sources.count() > 1 && !self.no_run_if_empty,
            links_all: self.link,
        };
        let is_flat = self.is_flat();
        let has_columns = reading.columns.is_some();
        let mut syntax = Syntax {
            splits_columns: sources.count() > 1 || is_flat,
            counts_across_batch: self.batch.is_none() && self.is_batched(),
            ignores_input: self.count() == Some(0),
            ..Syntax::default()
        };
        let rows;
        (syntax.names, rows) = blocking(move || sources.open(&reading)).await?;
        Ok(Opened { rows, syntax, has_columns })
    }

    /// Returns whether a task can have several inputs.
    pub(super) fn is_batched(&self) -> bool {
        self.count().map_or(self.fills || self.fills_repeating, |count| count > 1)
    }

    /// Streams the tasks. Fails if `template` refuses one of the first.
    pub(super) async fn read(
        &self,
        Opened { rows, syntax, has_columns }: Opened,
        template: &Template,
        slots: u32,
    ) -> Result<Inputs, Failure> {
        let is_flat = self.is_flat();
        template.check(if self.is_batched() && !is_flat { 2 } else { 1 })?;
        let batching = match self.count() {
            None if self.is_batched() => Batching::Fill { template: template.clone(), slots },
            count => Batching::Count(count.unwrap_or(1).max(1).into()),
        };
        let has_header = !syntax.names.is_empty();
        let rows = match self.count() {
            // A column can span lines, and so leave a gap in their numbers.
            Some(count @ 2..) if template.counts_inputs && !self.csv => {
                lists::require_adjacent(rows, count.into())
            }
            _ => rows,
        };
        let rows = columns::require(rows, template.columns, syntax.names);
        let (sender, receiver) = mpsc::channel(BUFFERED_MAX);
        std::thread::spawn(move || {
            let mut tasks = batches::split(rows, batching, is_flat);
            tasks.all(|task| sender.blocking_send(task).is_ok())
        });
        let chunks = stream::unfold(receiver, async |mut receiver| {
            let mut chunk = Vec::new();
            receiver.recv_many(&mut chunk, BUFFERED_MAX).await;
            (!chunk.is_empty()).then(|| (stream::iter(chunk), receiver))
        });
        let inputs = chunks.flatten().boxed();
        let names_programs =
            !template.programs_among(Values::new(&[vec![Vec::new()]], 1, 1)).is_empty();
        let may_refuse = has_columns || template.columns > 1 || names_programs;
        if may_refuse || has_header || template.counts_inputs || template.restricts_inputs() {
            check_ahead(inputs, template).await
        } else {
            Ok(inputs)
        }
    }

    fn column_separator(&self) -> Result<Option<Regex>, Failure> {
        let Some(text) = self.colsep.as_deref().or_else(|| self.csv.then_some(",")) else {
            return Ok(None);
        };
        let literal = regex_lite::escape(text);
        let is_character = text.chars().count() == 1;
        let refusal = |why: &str| {
            Failure::usage(format!("--colsep `{}` {why}", printable_truncated(text.as_bytes(), 80)))
                .hint(format!("write a regular expression, such as {}", shell_quote(&literal)))
        };
        match Regex::new(if self.csv && is_character { &literal } else { text }) {
            Err(error) => Err(refusal("is not valid").cause(error)),
            Ok(found) if found.is_match("") || found.as_str() == "." => {
                Err(refusal("splits at every character"))
            }
            Ok(found) => Ok(Some(found)),
        }
    }

    fn count(&self) -> Option<u16> {
        self.batch.map(NonZero::get).or(self.max_args).or(self.max_replace_args)
    }

    /// Returns whether the inputs of a task become the columns of one.
    fn is_flat(&self) -> bool {
        self.is_batched() && !self.fills_repeating && (self.fills || self.max_args.is_some())
    }
}

/// Fails if `template` refuses one of the first inputs. A later one fails its own task.
async fn check_ahead(inputs: Inputs, template: &Template) -> Result<Inputs, Failure> {
    let mut inputs = inputs.fuse();
    let mut checked = Vec::new();
    let mut bytes = 0;
    let deadline = Instant::now() + CHECK_AHEAD_MAX.0;
    while bytes < CHECK_AHEAD_MAX.1 {
        let Ok(Some(input)) = timeout_at(deadline, inputs.next()).await else { break };
        let input = input?;
        let rows = rows(&input);
        template.expand(Values::new(&rows, 1, 1))?;
        template
            .programs_among(Values::new(&rows, 1, 1))
            .iter()
            .try_for_each(|it| require_program(it, template.is_one_script()))?;
        bytes += input.iter().flatten().map(|it| it.0.len() + 2 * size_of::<Text>()).sum::<usize>();
        checked.push(Ok(input));
    }
    Ok(stream::iter(checked).chain(inputs).boxed())
}

/// GNU parallel gives an input in the place of the program to a shell.
fn require_program(name: &[u8], has_shell: bool) -> Result<(), Failure> {
    if !has_shell && exported_function(name).is_some() {
        let name = printable_truncated(name, 200);
        return Err(Failure::usage(format!("`{name}` is a function, and no shell runs it here"))
            .hint(format!("write the command as one quoted word, and pass --env {name}")));
    }
    if !has_shell_syntax(name) || Path::new(OsStr::from_bytes(name)).exists() {
        return Ok(());
    }
    let name = printable_truncated(name, 200);
    Err(Failure::usage(format!("`{name}` is a command line, not a program"))
        .hint("write 'eval {}' to run it in a shell, or leave out the command"))
}

fn parse_delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        [byte] => Ok(*byte),
        br"\n" => Ok(b'\n'),
        br"\r" => Ok(b'\r'),
        br"\t" => Ok(b'\t'),
        br"\0" => Ok(0),
        _ => Err(r"expected one ASCII character, or \n, \r, \t or \0"),
    }
}
