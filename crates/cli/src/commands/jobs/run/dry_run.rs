//! `althing run --dry-run`: prints the commands.

use std::io::{self, IsTerminal as _};

use althing_command_jobs::inputs::Inputs;
use althing_command_jobs::stored::rows;
use althing_command_jobs::template::{Template, Values};
use futures_util::TryStreamExt as _;
use serde_json::json;

use crate::commands::jobs::show::Printer;
use crate::failure::Failure;
use crate::outcome::Outcome;
use crate::output::{Format, escaped_json, json_bytes, print_unless_closed, printable};

pub(super) async fn dry_run(
    mut inputs: Inputs,
    template: &Template,
    slots: u32,
    Printer { format, tag, .. }: &Printer,
) -> Result<Outcome, Failure> {
    let mut sequence = 0;
    let is_terminal = io::stdout().is_terminal();
    while let Some(input) = inputs.try_next().await? {
        let slot = (sequence % u64::from(slots)) as u32 + 1;
        sequence += 1;
        let rows = rows(&input);
        let values = Values::new(&rows, sequence, slot);
        let command = template.show(values)?;
        let shown = |text: Vec<u8>| if is_terminal { printable(&text).into() } else { text };
        let mut line = match format {
            Format::Json => {
                escaped_json(json!({ "seq": sequence, "command": json_bytes(&command) })).into()
            }
            _ => {
                let columns = tag.iter().map(|it| it.fill(values)).chain([command]);
                columns.map(shown).collect::<Vec<_>>().join(&b'\t')
            }
        };
        line.push(b'\n');
        if !print_unless_closed(&line)? {
            break;
        }
    }
    Ok(Outcome::Done)
}
