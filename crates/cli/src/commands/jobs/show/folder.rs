//! The files of `--results`, in GNU parallel's layout.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::hash::BuildHasher as _;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use althing_command_jobs::spool::Spool;
use althing_command_jobs::stored::{FinishedCommand, rows};
use althing_command_jobs::template::{Label, Syntax, Values};
use parking_lot::Mutex;

use crate::failure::{Failure, Kind};
use crate::output::printable;

/// The length at which a folder's name is cut. With a task's number, it still fits in 255 bytes.
const NAME_BYTES_MAX: usize = 230;

/// Where the output of each task goes.
pub(crate) struct Folder {
    path: Label,
    /// The names of the columns.
    names: Vec<String>,
    /// The hashes of the paths that this process has filled in.
    written: Mutex<HashSet<u64>>,
}

impl Folder {
    pub(crate) fn new(text: &OsStr, syntax: &Syntax, is_batched: bool) -> Result<Self, Failure> {
        let path = Label::new(text.as_bytes(), syntax)?;
        let extension = Path::new(text).extension();
        let is_table = ["csv", "tsv", "json"]
            .iter()
            .any(|it| extension.is_some_and(|end| end.eq_ignore_ascii_case(it)));
        if path.is_constant() && (is_table || text == "-" || text.is_empty()) {
            return Err(Failure::usage("--results writes a folder, not a table")
                .hint("name a folder, or pass `-o json` for an object for each task"));
        }
        if path.is_constant() && is_batched {
            return Err(Failure::usage("--results cannot name a folder after several inputs")
                .hint("use the task's number: --results 'out/{#}/'"));
        }
        Ok(Self { path, names: syntax.names.clone(), written: Mutex::default() })
    }

    /// Returns whether the folder with which `text` starts has anything in it.
    pub(crate) fn has_files(text: &OsStr) -> bool {
        let parts = Path::new(text).iter().take_while(|it| !it.as_bytes().contains(&b'{'));
        parts.collect::<PathBuf>().read_dir().is_ok_and(|mut files| files.next().is_some())
    }

    fn is_first_use(&self, path: &[u8]) -> bool {
        let mut written = self.written.lock();
        let hash = written.hasher().hash_one(path);
        written.insert(hash)
    }

    pub(super) fn write(
        &self,
        task: &FinishedCommand,
        streams: &[Spool; 2],
    ) -> Result<(), Failure> {
        let sequence = task.index + 1;
        let mut start = self.path.fill(Values::new(&rows(&task.input), sequence, 1));
        if self.path.is_constant() {
            let name =
                |at: usize| self.names.get(at).cloned().unwrap_or_else(|| (at + 1).to_string());
            let mut columns = Vec::from_iter((0..).map(name).zip(task.input.iter().flatten()));
            columns.sort_by_cached_key(|(name, _)| (leading_number(name), name.clone()));
            for (name, value) in columns {
                for part in [name.as_bytes(), &value.0] {
                    start.push(b'/');
                    start.extend(folder_name(part, sequence));
                }
            }
            start.push(b'/');
        } else if !self.is_first_use(&start) {
            let message =
                format!("task {sequence} would overwrite the result in {}", printable(&start));
            return Err(Failure::new(Kind::Other, message)
                .hint("add {#} to --results, and repeat the command: no result is lost"));
        }
        let endings =
            if start.ends_with(b"/") { ["stdout", "stderr", "seq"] } else { ["", ".err", ".seq"] };
        let paths =
            endings.map(|it| PathBuf::from(OsStr::from_bytes(&[&start, it.as_bytes()].concat())));
        let write = || {
            paths[0].parent().map_or(Ok(()), fs::create_dir_all)?;
            for (path, spool) in paths.iter().zip(streams) {
                io::copy(&mut spool.read_from(0), &mut File::create(path)?)?;
            }
            fs::write(&paths[2], sequence.to_string())
        };
        write().map_err(|error| {
            Failure::new(Kind::Other, format!("cannot write {}", paths[0].display())).cause(error)
        })
    }
}

fn leading_number(name: &str) -> u64 {
    name.split(|it: char| !it.is_ascii_digit()).next().and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// Returns one part of a path, which never leaves its parent.
fn folder_name(value: &[u8], sequence: u64) -> Vec<u8> {
    let mut name = if matches!(value, b"" | b"." | b"..") { b"\\".to_vec() } else { Vec::new() };
    for byte in value {
        match byte {
            b'\\' => name.extend(br"\\"),
            b'/' => name.extend(br"\_"),
            _ => name.push(*byte),
        }
    }
    if name.len() > NAME_BYTES_MAX {
        name.truncate(NAME_BYTES_MAX);
        name.extend(format!("\\{sequence}").bytes());
    }
    name
}
