//! Writes a result as one line of JSON, without holding its output in memory.

use std::io::{self, Read as _, Write};

use althing_command_jobs::spool::Spool;
use althing_command_jobs::stored::FinishedCommand;
use base64::engine::general_purpose::STANDARD;
use base64::write::EncoderWriter;
use serde_json::json;

use crate::output::escaped_json;

const CHUNK_BYTES: u64 = 64 << 10;

pub(super) fn write(
    out: &mut impl Write,
    task: &FinishedCommand,
    streams: &[Spool; 2],
) -> io::Result<()> {
    let output = task.output.clone().unwrap_or_default();
    let fields = escaped_json(json!({
        "attempts": task.attempts,
        "exit_code": output.exit_code,
        "failure": task.failure,
        "input": task.input.iter().flatten().collect::<Vec<_>>(),
        "kept": output.kept.map(|kept| kept.folder),
        "machine": output.machine,
        "reason": task.failure,
        "seconds": output.seconds,
        "seq": task.index + 1,
        "signal": output.signal,
        "start": output.start,
    }));
    let mut out = io::BufWriter::new(out);
    out.write_all(&fields.as_bytes()[..fields.len() - 1])?;
    for (name, spool) in [("stderr", &streams[1]), ("stdout", &streams[0])] {
        write!(out, ",\"{name}\":")?;
        write_bytes(&mut out, spool)?;
    }
    out.write_all(b"}\n").and_then(|()| out.flush())
}

/// Writes what [`crate::output::json_bytes`] would.
fn write_bytes(out: &mut impl Write, spool: &Spool) -> io::Result<()> {
    if !for_each_text(spool, |_| Ok(()))? {
        out.write_all(b"{\"b64\":\"")?;
        let mut encoder = EncoderWriter::new(&mut *out, &STANDARD);
        io::copy(&mut spool.read_from(0), &mut encoder)?;
        return encoder.finish()?.write_all(b"\"}");
    }
    out.write_all(b"\"")?;
    for_each_text(spool, |text| {
        let quoted = escaped_json(json!(text));
        out.write_all(&quoted.as_bytes()[1..quoted.len() - 1])
    })?;
    out.write_all(b"\"")
}

/// Passes the content in pieces. Returns whether all of it is UTF-8.
fn for_each_text(spool: &Spool, mut take: impl FnMut(&str) -> io::Result<()>) -> io::Result<bool> {
    let mut at = 0;
    let mut chunk = Vec::new();
    while at < spool.size() {
        chunk.clear();
        spool.read_from(at).take(CHUNK_BYTES).read_to_end(&mut chunk)?;
        // The next chunk starts with a character that this one has cut.
        let text = chunk.utf8_chunks().next().map_or("", |it| it.valid());
        if text.is_empty() {
            return Ok(false);
        }
        take(text)?;
        at += text.len() as u64;
    }
    Ok(true)
}
