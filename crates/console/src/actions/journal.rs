//! Logs each action, and remembers the last ones for the pages.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::SystemTime;

use althing::Error;
use maud::{Html, html};
use parking_lot::Mutex;

use super::Verb;
use super::perform::Action;
use crate::html::format::{line, quoted};
use crate::html::parts::{Tone, badge, explain, notice};
use crate::html::table::{Row, cells, table, text, word};
use crate::view::View;

const RECORDS_MAX: usize = 10;

/// The last actions, with the newest first.
#[derive(Default)]
pub(crate) struct Journal(Mutex<VecDeque<Record>>);

/// Who has asked for an action.
pub(crate) struct Actor {
    pub(crate) address: IpAddr,
    pub(crate) user: Option<String>,
}

struct Record {
    id: String,
    time: SystemTime,
    verb: Verb,
    subject: String,
    actor: Actor,
    result: Result<u64, Error>,
}

impl Journal {
    /// Returns the record's ID. The log never has the value of a key.
    pub(super) fn record(
        &self,
        action: &Action,
        result: &Result<u64, Error>,
        actor: Actor,
    ) -> String {
        let verb = action.verb;
        let name = line(action.subject());
        let from = actor.address;
        let user = actor.user.as_ref().map(line);
        let ids =
            Some(Vec::from_iter(action.fields.all("id").map(line))).filter(|it| !it.is_empty());
        let action = verb.word();
        let ids = ids.map(tracing::field::debug);
        let error = result.as_ref().err().map(|it| line(it.to_string()));
        let count = result.as_ref().ok();
        let outcome = error.as_ref().map_or("is done", |_| "has failed");
        // At this level, the usual filters keep it.
        tracing::warn!(action, name, ids, user, %from, count, error, "an action {outcome}");
        let id = format!("{:08x}", rand::random::<u32>());
        let time = SystemTime::now();
        let mut records = self.0.lock();
        records.truncate(RECORDS_MAX - 1);
        records.push_front(Record {
            id: id.clone(),
            time,
            verb,
            subject: name,
            actor,
            result: result.clone(),
        });
        id
    }

    /// Says what the action with this ID has done.
    pub(crate) fn describe(&self, view: &View, id: &str) -> Option<Html> {
        let records = self.0.lock();
        let record = records.iter().find(|it| it.id == id)?;
        Some(notice(
            Tone::Good,
            &record.verb.done(view, *record.result.as_ref().ok()?),
            quoted(&record.subject),
        ))
    }

    pub(crate) fn recent(&self, view: &View) -> Html {
        let row = |record: &Record| {
            let result = match &record.result {
                Ok(count) => html! { (record.verb.done(view, *count)) },
                Err(error) => {
                    html! { (badge(Tone::Bad, record.verb.label(view))) " " (explain(error)) }
                }
            };
            Row::new(
                &record.id,
                cells![
                    result,
                    quoted(&record.subject),
                    quoted(
                        record
                            .actor
                            .user
                            .as_ref()
                            .map_or_else(|| record.actor.address.to_string(), line)
                    ),
                    view.time(record.time)
                ],
            )
        };
        let columns = [
            text("Recent action", "最近的操作"),
            text("On", "对象"),
            text("From", "来源"),
            word("Time", "时间"),
        ];
        table(view, columns, self.0.lock().iter().map(row))
    }
}
