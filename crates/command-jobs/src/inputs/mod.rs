//! Turns lists, files and standard input into the inputs of tasks.

mod batches;
mod columns;
mod lists;
mod preview;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use althing_macros::compile_once;
use althing_process::blocking;
use althing_text::{Separator, printable_truncated, shell_quote};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use regex_lite::Regex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use self::batches::Batching;
use self::columns::ColumnSplitter;
pub use self::columns::Quotes;
pub(crate) use self::lists::STDIN;
use self::lists::{ListOptions, Rows};
pub use self::lists::{Sources, is_list_marker};
pub use self::preview::Preview;
use crate::needs::exported_function;
use crate::stored::{Input, Text, rows};
use crate::template::{Row, Syntax, Template, Values, has_shell_syntax};
use crate::{Invalid, Warn};

/// The time and the number of bytes up to which inputs are checked before the first task. Standard
/// input may never end.
const CHECK_AHEAD_MAX: (Duration, usize) = (Duration::from_secs(2), 16 << 20);
/// The number of tasks that wait between the reading thread and the submission.
const BUFFERED_INPUTS_MAX: usize = 1000;

/// The input of each task.
pub type Inputs = BoxStream<'static, Result<Input, Invalid>>;

/// How lists are read, and how their inputs become tasks.
#[derive(Debug)]
pub struct Reader {
    pub separator: Separator,
    /// A regular expression. In CSV, one character stands for itself.
    pub column_separator: Option<String>,
    pub quotes: Quotes,
    pub has_header: bool,
    pub skips_first: bool,
    /// Whether `''` is no value even if there are several lists.
    pub skips_empty_words: bool,
    /// Whether the lists are paired instead of combined.
    pub links_all: bool,
    /// The inputs of a task, or `None` for as many as fit. With 0, the command gets no input.
    pub count: Option<u16>,
    /// Whether several inputs of a task become the columns of one input.
    pub flattens: bool,
    /// Whether `{2}` is the second of several inputs, and not a column.
    pub counts_across_batch: bool,
    pub warn: Warn,
}

/// Lists whose headers have been read.
pub struct Opened {
    rows: Rows,
    /// The part of the syntax that depends on the inputs.
    pub syntax: Syntax,
    has_columns: bool,
}

impl Opened {
    /// Leaves out the rows for which `is_unwanted` holds.
    pub fn without(self, mut is_unwanted: impl FnMut(&Row) -> bool + Send + 'static) -> Self {
        let rows =
            self.rows.filter(move |line| !line.as_ref().is_ok_and(|(_, row)| is_unwanted(row)));
        Self { rows: Box::new(rows), ..self }
    }

    /// Returns whether `{}` can stand for several values.
    pub const fn has_several_values(&self) -> bool {
        self.has_columns || self.syntax.splits_columns
    }
}

impl Reader {
    /// Reads the headers, and all lists but the first.
    #[compile_once]
    pub async fn open(&self, sources: Sources) -> Result<Opened, Invalid> {
        let reading = ListOptions {
            separator: self.separator,
            columns: self
                .column_separator()?
                .map(|separator| ColumnSplitter::new(separator, self.quotes, self.warn)),
            has_header: self.has_header,
            skips_first: self.skips_first,
            keeps_empty_words: sources.count() > 1 && !self.skips_empty_words,
            links_all: self.links_all,
            warn: self.warn,
        };

        let is_flat = self.flattens_batches();
        let has_columns = reading.columns.is_some();
        let mut syntax = Syntax {
            splits_columns: sources.count() > 1 || is_flat,
            counts_across_batch: self.counts_across_batch && self.is_batched(),
            ignores_input: self.count == Some(0),
            ..Syntax::default()
        };

        let rows;
        (syntax.names, rows) = blocking(move || sources.open(&reading)).await?;
        Ok(Opened { rows, syntax, has_columns })
    }

    /// Streams the tasks. Fails if `template` refuses one of the first.
    pub async fn read(
        &self,
        Opened { rows, syntax, has_columns }: Opened,
        template: &Template,
        slots: u32,
    ) -> Result<Inputs, Invalid> {
        let is_flat = self.flattens_batches();
        template.check(if self.is_batched() && !is_flat { 2 } else { 1 })?;
        let batching = match self.count {
            None => Batching::Fill { template: template.clone(), slots },
            Some(count) => Batching::Count(count.max(1).into()),
        };

        let has_header = !syntax.names.is_empty();
        let rows = match self.count {
            // A column can span lines, and so leave a gap in their numbers.
            Some(count @ 2..) if template.counts_inputs && self.quotes != Quotes::Csv => {
                lists::require_adjacent(rows, count.into())
            }
            _ => rows,
        };

        // A table has all its columns in each line. Other lines can leave out their last ones.
        let may_be_short = has_columns && !has_header && self.quotes != Quotes::Csv;
        let warn = may_be_short.then_some(self.warn);
        let rows = columns::check_column_count(rows, template.columns, syntax.names, warn);

        let (sender, receiver) = mpsc::channel(BUFFERED_INPUTS_MAX);
        std::thread::spawn(move || {
            let mut tasks = batches::split(rows, batching, is_flat);
            tasks.all(|task| sender.blocking_send(task).is_ok())
        });
        let inputs = from_channel(receiver);

        let names_programs =
            !template.programs_among(Values::new(&[vec![Vec::new()]], 1, 1)).is_empty();
        let may_refuse = has_columns || template.columns > 1 || names_programs;
        if may_refuse || has_header || template.counts_inputs || template.restricts_inputs() {
            check_ahead(inputs, template).await
        } else {
            Ok(inputs)
        }
    }

    /// Returns whether a task can have several inputs.
    pub fn is_batched(&self) -> bool {
        self.count.is_none_or(|count| count > 1)
    }

    fn flattens_batches(&self) -> bool {
        self.flattens && self.is_batched()
    }

    fn column_separator(&self) -> Result<Option<Regex>, Invalid> {
        let Some(text) = &self.column_separator else {
            return Ok(None);
        };
        let literal = regex_lite::escape(text);
        let is_character = text.chars().count() == 1;

        let refusal = |why: &str| {
            Invalid::new(format!("--colsep `{}` {why}", printable_truncated(text.as_bytes(), 80)))
                .hint(format!("write a regular expression, such as {}", shell_quote(&literal)))
        };
        match Regex::new(if self.quotes == Quotes::Csv && is_character { &literal } else { text }) {
            Err(error) => Err(refusal("is not valid").cause(error)),
            Ok(found) if found.is_match("") || found.as_str() == "." => {
                Err(refusal("splits at every character"))
            }
            Ok(found) => Ok(Some(found)),
        }
    }
}

/// Streams the inputs that another thread reads.
pub(crate) fn from_channel(receiver: mpsc::Receiver<Result<Input, Invalid>>) -> Inputs {
    let chunks = stream::unfold(receiver, async |mut receiver| {
        let mut chunk = Vec::new();
        receiver.recv_many(&mut chunk, BUFFERED_INPUTS_MAX).await;
        (!chunk.is_empty()).then(|| (stream::iter(chunk), receiver))
    });
    chunks.flatten().boxed()
}

/// Fails if `template` refuses one of the first inputs. A later one fails its own task.
async fn check_ahead(inputs: Inputs, template: &Template) -> Result<Inputs, Invalid> {
    let mut inputs = inputs.fuse();
    let mut checked = Vec::new();
    let mut bytes = 0;
    let deadline = Instant::now() + CHECK_AHEAD_MAX.0;

    while bytes < CHECK_AHEAD_MAX.1 {
        let Ok(Some(input)) = timeout_at(deadline, inputs.next()).await else { break };
        let input = input?;

        let rows = rows(&input);
        template.expand(Values::new(&rows, 1, 1))?;
        template.programs_among(Values::new(&rows, 1, 1)).iter().try_for_each(|program| {
            refuse_shell_code_as_program(program, template.is_one_script())
        })?;

        bytes += input
            .iter()
            .flatten()
            .map(|value| value.0.len() + 2 * size_of::<Text>())
            .sum::<usize>();
        checked.push(Ok(input));
    }

    Ok(stream::iter(checked).chain(inputs).boxed())
}

/// Refuses an input in the place of the program that only a shell could run. GNU parallel passes
/// such an input to a shell.
fn refuse_shell_code_as_program(name: &[u8], has_shell: bool) -> Result<(), Invalid> {
    if !has_shell && exported_function(name).is_some() {
        let name = printable_truncated(name, 200);
        return Err(Invalid::new(format!("`{name}` is a function, and no shell runs it here"))
            .hint(format!("write the command as one quoted word, and pass --env {name}")));
    }
    if !has_shell_syntax(name) || Path::new(OsStr::from_bytes(name)).exists() {
        return Ok(());
    }
    let name = printable_truncated(name, 200);
    Err(Invalid::new(format!("`{name}` is a command line, not a program"))
        .hint("write 'eval {}' to run it in a shell, or leave out the command"))
}
