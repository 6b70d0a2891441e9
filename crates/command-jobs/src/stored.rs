//! What the engine stores for a job of commands.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use althing_text::{bytes_from_json, json_bytes, printable};
use althing_work::jobs::{Attachment, Finished, Job, Status};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::{Value, json};

use super::indices::Indices;
use super::resources::Resources;
use super::template::{Row, Strings, Syntax, Template};

/// A job whose tasks are commands.
pub type CommandJob = Job<Input, Output>;
pub type FinishedCommand = Finished<Input, Output>;

/// The inputs of one task, each as its columns.
pub type Input = Vec<Vec<Text>>;

/// What a job's tasks do. A second run must do the same.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Description {
    pub command: Vec<Text>,
    /// The submitter's working folder. A worker without that folder uses its own.
    #[serde(rename = "working_folder", alias = "folder")]
    pub folder: Text,
    /// The shell whose script the command is.
    #[serde(default)]
    pub shell: Option<String>,
    #[serde(default)]
    pub syntax: Syntax,
    /// The variables of `--env`, and the exported functions that the command names.
    #[serde(default)]
    pub environment: BTreeMap<String, Text>,
    /// The paths of `--send`. The tasks then run in a copy of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sent: Vec<Sent>,
    /// The files that travel with each task. With them, each task runs in a folder of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<Files>,
    /// Whether each input names a block, which the command gets on its standard input.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reads_blocks: bool,
}

/// The paths that travel between the submitter and each task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Files {
    /// These paths can have replacement strings, such as `{}`.
    pub transfers: Vec<Text>,
    pub returns: Vec<Text>,
    /// They are the same for all tasks, and travel once to each machine.
    pub common: Vec<Text>,
}

/// A file or folder that travels to the workers as a share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    pub name: Text,
    pub digest: String,
    pub is_folder: bool,
    /// About the room that it takes on a disk.
    pub bytes: u64,
}

/// How a job's tasks run. A second run can change it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Parameters {
    pub time_limit: Option<Duration>,
    /// How often a failing command runs in all.
    pub tries: Option<u32>,
    pub delay: Option<Duration>,
    /// The programs that the command names.
    pub programs: Vec<String>,
    /// The variables that its scripts read, and that the submitter has but does not pass on.
    pub variables: Vec<String>,
    pub resources: Option<Resources>,
    /// Whether the folder of a task is removed after it.
    pub cleans_up: bool,
    pub rest: RestPolicy,
    /// Where those folders are, in place of each machine's `TMPDIR`.
    pub temporary_folder: Option<Text>,
    /// Stands for the version of [`Files::common`].
    pub common_stamp: Option<u32>,
    /// Stands for the version of the scripts that the command names.
    pub scripts_stamp: Option<u32>,
    /// The files that the command names, as far as they existed when the latest run began.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub named_files: Vec<Text>,
    pub block_bytes: Option<u64>,
    /// The start of the latest run that found the job absent or finished, as Unix time in seconds.
    pub began: Option<f64>,
    /// The tasks whose results are out of date. Their inputs count as new.
    #[serde(skip_serializing_if = "Indices::is_empty")]
    pub retired: Indices,
    /// Only a job of blocks that prints to a file has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub printed: Option<Printed>,
}

/// The part of a job's output that the output file already had when the latest run began.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Printed {
    /// Where it begins in the file.
    pub offset: u64,
    /// Whether the file had any of it.
    pub is_continued: bool,
    /// The number of first tasks that it is from. They neither run nor print again.
    pub tasks: u64,
    pub bytes: u64,
    pub checksum: u32,
    pub inputs_checksum: u32,
}

/// What becomes of the files that a task has made in its folder, and has not returned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestPolicy {
    /// They stay on its machine.
    #[default]
    Keep,
    /// They travel to this folder of the submitter.
    Return(Text),
    Discard,
}

/// The files that a task has left on its machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Kept {
    pub folder: Text,
    pub count: usize,
    /// The path of the first, from that folder.
    pub example: Text,
}

/// The result of one command.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Output {
    pub exit_code: Option<i32>,
    pub signal: Option<i32>,
    pub stdout: Stream,
    pub stderr: Stream,
    pub machine: String,
    /// Unix time in seconds.
    pub start: f64,
    pub seconds: f64,
    /// The fencing token of the attempt.
    #[serde(default)]
    pub token: u64,
    /// Whether the worker has ended the command at a limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cut_short: bool,
    /// How the machine differs from the submitter's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The returned paths that patterns have matched.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matches: Vec<Text>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<Kept>,
    /// The positions of the returned paths that the submitter did not have before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub new_paths: Vec<usize>,
    /// Stands for the version of the files that the task got.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfers_stamp: Option<u32>,
    /// Stands for the version of the files that its input names, after the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inputs_stamp: Option<u32>,
    /// The CRC-32C of standard output. Only the task of a block has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stdout_checksum: Option<u32>,
}

/// What a command has written to one stream. An older reader fails on a kind that it does not know,
/// and so never takes it for empty.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Stream {
    Inline(#[serde(serialize_with = "serialize_compactly")] Text),
    Attached(Attachment),
    /// It has gone to the printer of its run, through an
    /// [`OutputBypass`](crate::origin::OutputBypass).
    Passed {
        passed_bytes: u64,
    },
}

/// Bytes that are a JSON string if they are UTF-8.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Text(pub Vec<u8>);

impl Description {
    /// Returns `None` if the job's tasks are not commands, or are those of a newer version.
    pub fn of(status: &Status) -> Option<Self> {
        let mut stored = status.description.clone();
        // Stored jobs can have this field, which repeats what their parameters say.
        stored.as_object_mut()?.remove("has_resources");
        let description: Self = serde_json::from_value(stored).ok()?;
        (!description.command.is_empty()).then_some(description)
    }

    /// Returns a checksum of what the line says, and of its `owner`.
    pub fn checksum(&self, owner: &str) -> u32 {
        let Self { command, folder, syntax, environment, files, reads_blocks, .. } = self;
        let line = json!([owner, command, folder, syntax, environment, files, reads_blocks]);
        crc32c::crc32c(line.to_string().as_bytes())
    }

    /// Returns whether tasks exchange data with the submitter, and so run only while it does.
    pub const fn needs_submitter(&self) -> bool {
        self.files.is_some() || self.reads_blocks
    }

    /// Returns whether it has `--send` or `--basefile`.
    pub(crate) fn has_shared_files(&self) -> bool {
        !self.sent.is_empty() || self.files.as_ref().is_some_and(|files| !files.common.is_empty())
    }

    /// Returns whether the commands run beside the files that their inputs name.
    pub(crate) const fn runs_in_place(&self) -> bool {
        !self.needs_submitter() && self.sent.is_empty()
    }

    /// Returns whether a task may do something else under another number.
    pub fn uses_sequence_numbers(&self) -> bool {
        let paths =
            self.files.iter().flat_map(|files| files.transfers.iter().chain(&files.returns));
        let mut texts = self.command.iter().chain(self.environment.values()).chain(paths);
        let marks = ["{#}", "PARALLEL_SEQ", "ALTHING_SEQ"];
        texts.any(|text| {
            marks.iter().any(|mark| memchr::memmem::find(&text.0, mark.as_bytes()).is_some())
        })
    }

    /// Returns the syntax for text that only the submitter fills in.
    pub fn label_syntax(&self) -> Syntax {
        let syntax = self.syntax.clone();
        Syntax { strings: syntax.strings.max(Strings::Edits), ignores_input: false, ..syntax }
    }

    pub fn template(&self) -> Template {
        let words: Vec<_> = self.command.iter().map(|word| word.0.clone()).collect();
        Template::new(&words, &self.syntax, self.shell.as_deref())
    }
}

impl Parameters {
    /// Returns where this machine keeps the folders and the output of running tasks.
    pub(crate) fn scratch_folder(&self) -> PathBuf {
        let chosen = self
            .temporary_folder
            .as_ref()
            .and_then(|folder| std::path::absolute(folder.as_path()).ok());
        chosen.unwrap_or_else(std::env::temp_dir)
    }

    /// Returns [`Printed::tasks`].
    pub fn printed_tasks(&self) -> u64 {
        self.printed.map_or(0, |printed| printed.tasks)
    }

    pub fn of(status: &Status) -> Self {
        serde_json::from_value(status.parameters.clone()).unwrap_or_default()
    }
}

impl Output {
    /// Returns the result of a task that does not run, because its output is [`Printed`].
    pub(crate) fn skipped() -> Self {
        Self { exit_code: Some(0), stdout: Stream::Passed { passed_bytes: 0 }, ..Self::default() }
    }

    pub const fn is_skipped(&self) -> bool {
        matches!(self.stdout, Stream::Passed { passed_bytes: 0 })
    }

    pub(crate) fn has_unstored_stream(&self) -> bool {
        [&self.stdout, &self.stderr].iter().any(|stream| matches!(stream, Stream::Passed { .. }))
    }
}

impl Stream {
    pub const fn size(&self) -> u64 {
        match self {
            Self::Inline(text) => text.0.len() as u64,
            Self::Attached(attachment) => attachment.size(),
            Self::Passed { passed_bytes } => *passed_bytes,
        }
    }
}

impl Default for Stream {
    fn default() -> Self {
        Self::Inline(Text::default())
    }
}

impl Text {
    pub fn as_path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.0))
    }

    /// Returns about the room that a returned path takes in a result, with its position.
    pub(crate) fn stored_size(&self) -> usize {
        json!(self).to_string().len() + 8
    }

    pub fn of_path(path: impl AsRef<Path>) -> Self {
        Self(path.as_ref().as_os_str().as_bytes().into())
    }
}

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        json_bytes(&self.0).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        bytes_from_json(&value).map(Self).ok_or_else(|| de::Error::custom("expected text"))
    }
}

/// An escape takes up to six bytes. This keeps long text within the size of its base64.
fn serialize_compactly<S: Serializer>(text: &Text, serializer: S) -> Result<S::Ok, S::Error> {
    let escapes = text.0.iter().filter(|byte| matches!(byte, ..b' ' | b'"' | b'\\'));
    let growth: usize = escapes.map(|byte| if b"\n\t\r\"\\".contains(byte) { 1 } else { 5 }).sum();
    if growth > text.0.len() / 3 + 1024 {
        json!({ "b64": STANDARD.encode(&text.0) }).serialize(serializer)
    } else {
        text.serialize(serializer)
    }
}

pub fn rows(input: &Input) -> Vec<Row> {
    input.iter().map(|row| row.iter().map(|column| column.0.clone()).collect()).collect()
}

/// Returns the inputs of a task for a message, shortened.
pub fn input_text(input: &Input) -> String {
    let words: Vec<_> = input.iter().flatten().take(8).map(|word| printable(&word.0)).collect();
    words.join(" ").chars().take(200).collect()
}
