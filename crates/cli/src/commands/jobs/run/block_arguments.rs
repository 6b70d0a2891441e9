//! The options of `althing run` that cut data into blocks.

use std::num::NonZero;

use althing_command_jobs::origin::{BlockSize, Records, Splitting};
use althing_text::quantities;
use clap::{ArgGroup, Args};

use super::input_arguments::InputArguments;
use crate::failure::Failure;
use crate::output::warn;

const DEFAULT_SIZE: BlockSize = BlockSize::Bytes(1 << 20);

#[derive(Args, Debug)]
#[command(next_help_heading = "Blocks")]
#[command(group = ArgGroup::new("splits").args(["pipe", "pipepart"]).conflicts_with_all(
    ["detach", "link", "colsep", "skip_first_line", "fills", "fills_repeating"]
))]
pub(super) struct BlockArguments {
    /// Cut standard input into blocks of whole records, and give each command one as its input
    #[arg(long, alias = "spreadstdin")]
    pipe: bool,
    /// Like --pipe and faster, for the files of -a or ::::
    #[arg(long, alias = "pipe-part")]
    pipepart: bool,
    /// Size of a block; with --pipepart, -2 gives each slot two blocks [default: 1M]
    #[arg(long, aliases = ["block-size", "blocksize"], value_name = "SIZE", requires = "splits")]
    #[arg(allow_negative_numbers = true, value_parser = parse_block)]
    block: Option<BlockSize>,
    /// Text with which a record ends; it can have \n, \r, \t and \0 [default: \n, without
    /// --recstart]
    #[arg(long, value_name = "TEXT", requires = "splits", allow_hyphen_values = true)]
    recend: Option<String>,
    /// Text with which a record starts
    #[arg(long, value_name = "TEXT", requires = "splits", allow_hyphen_values = true)]
    recstart: Option<String>,
    /// Lines that form one record, such as 4 for FASTQ
    #[arg(short = 'L', value_name = "COUNT")]
    lines: Option<NonZero<u64>>,
}

impl BlockArguments {
    pub(super) const fn splits(&self) -> bool {
        self.pipe || self.pipepart
    }

    /// Returns `None` if the tasks get no blocks. `slots` are those of all machines.
    pub(super) fn splitting(
        &self,
        inputs: &InputArguments,
        slots: u32,
    ) -> Result<Option<Splitting>, Failure> {
        if !self.splits() {
            let hint = "write -n COUNT, or -m for as many inputs as fit";
            return self
                .lines
                .map_or(Ok(None), |_| Err(Failure::usage("-L needs --pipe").hint(hint)));
        }
        let line_end = inputs.separator().or_else(|| self.recstart.is_none().then_some(b'\n'));
        let records = Records {
            end: self.recend.as_deref().map_or_else(|| Ok(Vec::from_iter(line_end)), unescape)?,
            start: unescape(self.recstart.as_deref().unwrap_or_default())?,
            group: self.lines.map_or(1, NonZero::get),
            is_csv: inputs.csv,
        };
        let counts = inputs.count().is_some() || self.lines.is_some();
        if counts && records.end.is_empty() && records.start.is_empty() {
            return Err(Failure::usage("records without a start or an end cannot be counted")
                .hint("write --block SIZE"));
        }
        let size = match (inputs.count(), self.block.unwrap_or(DEFAULT_SIZE)) {
            (Some(0), _) => return Err(Failure::usage("a block has at least one record")),
            (Some(count), _) => BlockSize::Records(count),
            (None, BlockSize::Count(_)) if self.pipe => {
                return Err(Failure::usage("a stream has no size to divide")
                    .hint("write --pipepart, or --block 10M"));
            }
            (None, BlockSize::Count(count)) => BlockSize::Count(count * u64::from(slots)),
            (None, size) => size,
        };
        let header_lines = inputs.header.map_or(0, NonZero::get);
        Ok(Some(Splitting { records, size, header_lines, is_stream: self.pipe, warn }))
    }
}

fn parse_block(text: &str) -> Result<BlockSize, String> {
    match text.strip_prefix('-').map(str::parse::<NonZero<u16>>) {
        Some(Ok(count)) => Ok(BlockSize::Count(count.get().into())),
        _ => quantities::parse_binary_size(text).map(BlockSize::Bytes),
    }
}

fn unescape(text: &str) -> Result<Vec<u8>, Failure> {
    let mut bytes = text.bytes().peekable();
    let mut plain = Vec::new();
    while let Some(byte) = bytes.next() {
        plain.push(match (byte, bytes.next_if(|_| byte == b'\\')) {
            (_, None | Some(b'\\')) => byte,
            (_, Some(b'n')) => b'\n',
            (_, Some(b'r')) => b'\r',
            (_, Some(b't')) => b'\t',
            (_, Some(b'0')) if !bytes.peek().is_some_and(u8::is_ascii_digit) => 0,
            _ => {
                return Err(Failure::usage(format!("`{text}` has an unknown escape"))
                    .hint(r"write \n, \r, \t, \0 or \\, or bash's $'\036'"));
            }
        });
    }
    Ok(plain)
}
