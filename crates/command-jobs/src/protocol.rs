//! What the worker that holds a task tells the host that runs it, and what the host answers.
//!
//! Over a [link](crate::link), the submitter opens one stream for each [`Request`]:
//!
//! ```text
//! Start, each --basefile     -->     <--  Ready or Unfit; later Leaving
//! Sent                       -->     <->  the content of --send and --basefile
//! Run                        -->     <--  Admitted
//!      its files, its block  -->     <--  Output ...; Files and Rest, each with a tree; Ended
//! Stop                       -->
//! ```

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::pattern::Pattern;
use crate::stored::{Description, Input, Output, Parameters, Text};

/// Both ends of a link must have the same. The last number counts the changes of the messages.
pub(crate) const VERSION: &str = concat!("althing ", env!("CARGO_PKG_VERSION"), " agent 2");

/// All that a host knows of a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JobPlan {
    pub(crate) name: String,
    pub(crate) id: u32,
    pub(crate) description: Description,
    pub(crate) parameters: Parameters,
    pub(crate) limits: OutputLimits,
    /// Replaces the number of cores that the host finds.
    pub(crate) cores: Option<u32>,
}

/// The sizes that the engine stores for one task.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct OutputLimits {
    pub(crate) json_bytes: usize,
    pub(crate) attachment_bytes: u64,
}

/// One run of a task's command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RunOrder {
    pub(crate) index: u64,
    pub(crate) attempt: u32,
    pub(crate) token: u64,
    pub(crate) input: Input,
    /// These paths start at the submitter's working folder.
    pub(crate) transfers: Vec<Text>,
    pub(crate) returns: Vec<Text>,
    pub(crate) patterns: Vec<Pattern>,
    /// Whether no other task may run beside it. It has found the disk full, which other tasks may
    /// have caused.
    pub(crate) runs_alone: bool,
}

impl RunOrder {
    pub(crate) const fn has_returns(&self) -> bool {
        !self.returns.is_empty() || !self.patterns.is_empty()
    }

    /// Returns the paths that travel back, given the `matches` of the patterns.
    pub(crate) fn paths_to_return(&self, matches: &[Text]) -> Vec<Text> {
        [&self.returns[..], matches].concat()
    }
}

pub(crate) type AttemptResult = Result<Completion, AttemptError>;

/// A command that has ended. Its streams are in a recording.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Completion {
    pub(crate) output: Output,
    pub(crate) failure: Option<String>,
    /// Whether the recording has all of standard output.
    pub(crate) is_whole: bool,
}

/// Why an attempt has not run its command to the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum AttemptError {
    /// The task would fail on any machine.
    OfTask(String),
    /// The host's disk has no room for the task's files.
    NoRoom(String),
    /// The host cannot run any task of the job.
    OfMachine(String),
    /// The submitter cannot read a block or keep a result, so the run ends.
    #[serde(skip)]
    OfSubmitter(String),
    /// Other jobs have the host's slots or resources.
    Busy,
    Stopped,
    /// The link has broken.
    Lost,
}

/// An error of a stream.
impl From<std::io::Error> for AttemptError {
    fn from(_: std::io::Error) -> Self {
        Self::Lost
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// The plan follows, once the versions have matched.
    Start {
        version: String,
        silence: Duration,
    },
    Sent,
    /// The number names it for `Stop`.
    Run(u64, RunOrder),
    Stop(u64),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Notice {
    Ready(HostCapacity),
    Unfit(String),
    /// The host takes no further task.
    Leaving,
    /// The host's disk hangs, so it cannot even end the tasks that it has.
    Stuck(String),
}

/// What a host offers to a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HostCapacity {
    pub(crate) name: String,
    pub(crate) cores: u32,
    /// `None` leaves the number to the submitter.
    pub(crate) slots: Option<u32>,
    /// The number of tasks for which its resources suffice.
    pub(crate) tasks_max: u32,
    pub(crate) warning: Option<String>,
}

impl HostCapacity {
    pub(crate) fn tasks_at_once(&self) -> u32 {
        self.slots.unwrap_or(self.cores).min(self.tasks_max)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    Admitted,
    /// The payload continues the stream with this number.
    Output(usize),
    /// The returned files follow. It has the paths that the patterns have matched.
    Files(Vec<Text>),
    /// The other files that the task has made follow.
    Rest,
    Ended(Box<AttemptResult>),
}
