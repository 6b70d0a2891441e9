//! Reads the messages of one tab of a queue, and groups their failures.

use std::time::SystemTime;

use althing::queue::engine::BATCH_BYTES_MAX;
use althing::queue::{Cause, GroupName, Peeked, Stage};
use althing::services::shown_body;
use althing::{Error, Queue, tasks};

use crate::fields::Fields;
use crate::html::format::{digest, line};
use crate::servers::Servers;
use crate::view::{ROWS, View, contains};

/// The number of messages that are grouped by cause, and that one bulk action covers.
pub(super) const MATCHES_MAX: usize = 1000;
/// The number of messages that one search reads.
const SEARCHED_MAX: usize = 4000;
/// The number of characters of the arguments in a row.
const ARGUMENT_CHARS_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tab {
    Ready,
    Running,
    Retrying,
    Scheduled,
    Dead,
}

/// Which messages a page shows.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    pub(super) name: GroupName,
    pub(super) tab: Tab,
    pub(super) after: Option<String>,
    pub(super) sought: String,
}

/// The messages that match, among those that one read has looked at.
pub(crate) struct Listing {
    items: Vec<Item>,
    /// Each cause with its number of messages, and the whole error of the first.
    pub(super) causes: Vec<(Cause, usize, String)>,
    pub(super) searched: usize,
    /// The cursor from which a further read goes on, unless this one has reached the end.
    pub(super) rest: Option<String>,
}

/// A message without its body.
pub(super) struct Item {
    /// The cursor of the message before it, from which its own page finds it.
    pub(super) before: Option<String>,
    pub(super) cursor: String,
    pub(super) id: Option<String>,
    pub(super) key: Option<String>,
    pub(super) task: Option<String>,
    /// The start of a task's arguments, or of another body.
    pub(super) arguments: String,
    pub(super) attempts: u32,
    pub(super) time: Option<SystemTime>,
    pub(super) is_blocked: bool,
    pub(super) cause: Option<Cause>,
    /// The worker and the start of the running attempt.
    pub(super) running: Option<(String, SystemTime)>,
}

impl Tab {
    pub(super) const SHOWN: [Self; 5] =
        [Self::Ready, Self::Running, Self::Retrying, Self::Scheduled, Self::Dead];

    pub(super) fn parse(name: &str) -> Option<Self> {
        Self::SHOWN.into_iter().find(|it| it.name() == name)
    }

    pub(super) const fn of(stage: Stage, peeked: &Peeked) -> Self {
        match stage {
            Stage::Ready => Self::Ready,
            Stage::Leased => Self::Running,
            Stage::Delayed if peeked.is_retrying() => Self::Retrying,
            Stage::Delayed => Self::Scheduled,
            Stage::Dead => Self::Dead,
        }
    }

    pub(super) const fn stage(self) -> Stage {
        match self {
            Self::Ready => Stage::Ready,
            Self::Running => Stage::Leased,
            Self::Retrying | Self::Scheduled => Stage::Delayed,
            Self::Dead => Stage::Dead,
        }
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Retrying => "retrying",
            Self::Scheduled => "scheduled",
            _ => self.stage().name(),
        }
    }

    pub(super) const fn title(self, view: &View) -> &'static str {
        match self {
            Self::Ready => view.language.pick("Ready", "就绪"),
            Self::Running => view.language.pick("Running", "处理中"),
            Self::Retrying => view.language.pick("Retrying", "等待重试"),
            Self::Scheduled => view.language.pick("Scheduled", "定时"),
            Self::Dead => view.language.pick("Dead", "死信"),
        }
    }
}

impl Selection {
    pub(crate) fn new(name: GroupName, tab: Tab, fields: &Fields) -> Self {
        let after = fields.find("after").map(str::to_owned);
        Self { name, tab, after, sought: fields.get("q").trim().to_owned() }
    }

    /// Returns whether it reads more messages than it shows.
    pub(super) const fn is_scan(&self) -> bool {
        !self.sought.is_empty() || !matches!(self.tab, Tab::Ready | Tab::Running)
    }

    pub(crate) async fn load(&self, servers: &Servers) -> Result<Listing, Error> {
        let limits = match self.sought.is_empty() {
            false => (SEARCHED_MAX, 8 * BATCH_BYTES_MAX),
            true => (if self.is_scan() { MATCHES_MAX } else { ROWS }, BATCH_BYTES_MAX),
        };
        let stage = self.tab.stage();
        let mut items = Vec::new();
        let mut errors = Vec::new();
        let mut searched = 0;
        let mut last = self.after.clone();
        let mut is_cut = false;
        let mut visit = |peeked: Peeked| {
            is_cut = items.len() == MATCHES_MAX;
            if is_cut {
                return;
            }
            searched += 1;
            let before = last.replace(peeked.cursor.clone());
            if self.has(&peeked) {
                let item = Item { before, ..Item::new(stage, &peeked) };
                errors.extend(
                    item.cause.clone().map(|it| (it, error_of(&peeked).unwrap_or_default())),
                );
                items.push(item);
            }
        };
        let queue = servers.queue(&self.name).await?;
        let mut time = None;
        let mut retries = 0;
        let count = |peeked: Peeked| {
            time = peeked.time;
            retries += usize::from(peeked.is_retrying());
            visit(peeked);
        };
        let rest = scan(&queue, stage, self.after.clone(), limits, count).await?;
        // Scheduled messages would fill page after page.
        if self.tab == Tab::Retrying && rest.is_some() && retries < ROWS {
            let later = queue.sample_retries(MATCHES_MAX).await?;
            later.into_iter().filter(|it| it.time > time).for_each(visit);
        }
        let causes = Cause::group(errors)
            .into_iter()
            .map(|(it, mut alike)| (it, alike.len(), alike.swap_remove(0)));
        Ok(Listing {
            items,
            causes: causes.collect(),
            searched,
            rest: last.filter(|_| is_cut || rest.is_some()),
        })
    }

    fn has(&self, peeked: &Peeked) -> bool {
        let message = &peeked.message;
        let is_sought = || {
            let texts = [&message.id, &message.key, &error_of(peeked)];
            texts.into_iter().flatten().any(|it| contains(it, &self.sought))
                || contains(&String::from_utf8_lossy(shown_body(message)), &self.sought)
        };
        Tab::of(self.tab.stage(), peeked) == self.tab && (self.sought.is_empty() || is_sought())
    }
}

impl Item {
    pub(super) fn new(stage: Stage, peeked: &Peeked) -> Self {
        let message = &peeked.message;
        let body = shown_body(message);
        let (task, arguments) = tasks::describe(body).unzip();
        let mut arguments = line(arguments.as_ref().map_or(body, String::as_bytes));
        if let Some((end, _)) = arguments.char_indices().nth(ARGUMENT_CHARS_MAX) {
            arguments.replace_range(end.., "…");
        }
        let has_failed = match stage {
            Stage::Dead => true,
            Stage::Leased => false,
            Stage::Ready => peeked.attempts > 0,
            Stage::Delayed => peeked.is_retrying(),
        };
        let running = peeked.running_attempt().filter(|_| stage == Stage::Leased);
        Self {
            before: None,
            cursor: peeked.cursor.clone(),
            id: message.id.clone(),
            key: message.key.clone(),
            task: task.map(line),
            arguments,
            attempts: peeked.attempts,
            time: peeked.time,
            is_blocked: peeked.is_blocked,
            cause: has_failed.then(|| Cause::of(peeked)),
            running: running.map(|it| (it.worker.clone(), it.start)),
        }
    }
}

impl Listing {
    /// Returns the messages whose cause has this [`name_of`], or all of them if it is empty.
    pub(super) fn with_cause(&self, name: &str) -> Vec<&Item> {
        let has_it = |item: &&Item| item.cause.as_ref().is_some_and(|it| name_of(it) == name);
        self.items.iter().filter(|it| name.is_empty() || has_it(it)).collect()
    }

    /// Returns the IDs of [`Self::with_cause`], and the cause of the first.
    pub(crate) fn ids(&self, name: &str) -> (Vec<String>, Option<String>) {
        let items = self.with_cause(name);
        let cause = items.first().and_then(|it| it.cause.as_ref()).filter(|_| !name.is_empty());
        (items.iter().filter_map(|it| it.id.clone()).collect(), cause.map(Cause::to_string))
    }
}

/// Returns what names a group of failures in a link.
pub(super) fn name_of(cause: &Cause) -> String {
    digest((&cause.task, &cause.kind))
}

/// Returns the last error with its traceback. A message can die of another cause than that.
pub(super) fn error_of(peeked: &Peeked) -> Option<String> {
    match (&peeked.reason, peeked.attempt.as_ref().and_then(|it| it.error.as_ref())) {
        (Some(reason), Some(error)) if !error.starts_with(reason) => {
            Some(format!("{reason}\n\n{error}"))
        }
        (reason, error) => error.or(reason.as_ref()).cloned(),
    }
}

/// Visits messages up to a count and a size. Returns the cursor of the last if more follow.
pub(super) async fn scan(
    queue: &Queue,
    stage: Stage,
    mut after: Option<String>,
    (mut count, mut bytes): (usize, usize),
    mut visit: impl FnMut(Peeked),
) -> Result<Option<String>, Error> {
    loop {
        let page = queue.peek_page(stage, after.as_deref(), count + 1).await?;
        if page.is_empty() {
            return Ok(None);
        }
        for peeked in page {
            if count == 0 || bytes == 0 {
                return Ok(after);
            }
            count -= 1;
            bytes = bytes.saturating_sub(peeked.message.size());
            after = Some(peeked.cursor.clone());
            visit(peeked);
        }
    }
}
