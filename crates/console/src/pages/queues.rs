//! The groups of all queues, with their counts and rates.

use std::collections::HashMap;
use std::sync::Arc;

use althing::queue::engine::BATCH_BYTES_MAX;
use althing::queue::{Counts, Feature, GroupName, Peeked, Stage};
use althing::{Althing, Error, ErrorKind};
use maud::{Html, html};

use super::listing::{Tab, scan};
use crate::cache;
use crate::history::History;
use crate::html::chart;
use crate::html::command::Command;
use crate::html::format::{or_dash, rate, tally};
use crate::html::parts::{self, Tone, alarming, badge, named_link, show};
use crate::html::table::{Row, cells, figure, table, text, word};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::{Missing, ROWS, View, contains};

struct Queues {
    page: Vec<Group>,
    total: usize,
}

/// One group of one queue.
pub(super) struct Group {
    pub(super) name: GroupName,
    pub(super) counts: History<Counts>,
    pub(super) is_paused: bool,
    /// Whether the engine counts the sent and the done messages.
    has_totals: bool,
    pub(super) can_pause: bool,
    /// A broker lists only dead messages, and may have to take all of them for that.
    pub(super) can_peek: bool,
    /// How many of the first delayed messages are retrying, and how many are scheduled.
    delayed: [u64; 2],
    /// Whether those are all.
    is_split: bool,
}

impl Group {
    pub(super) async fn load(
        althing: &Althing,
        name: GroupName,
        sampled: usize,
        last: Option<&Self>,
    ) -> Result<Self, Error> {
        let queue = althing.queue(name.queue()).group(name.group());
        let supports = queue.guarantees().await?;
        let [has_totals, can_pause, can_peek] =
            [Feature::Totals, Feature::Control, Feature::Peek].map(|it| supports.supports(it));
        let (status, counts) = futures_util::try_join!(queue.status(), queue.counts())?;
        let mut delayed = [0, 0];
        let mut is_split = counts.delayed == 0;
        if can_peek && !is_split {
            let count = |it: Peeked| delayed[usize::from(!it.is_retrying())] += 1;
            is_split = scan(&queue, Stage::Delayed, None, (sampled, BATCH_BYTES_MAX), count)
                .await?
                .is_none();
        }
        if can_peek && !is_split && 2 * delayed[0] < sampled as u64 {
            delayed[0] = delayed[0].max(queue.sample_retries(sampled).await?.len() as u64);
        }
        let counts = History::extend(last.map(|it| &it.counts), counts);
        Ok(Self {
            name,
            counts,
            is_paused: status.is_paused(),
            has_totals,
            can_pause,
            can_peek,
            delayed,
            is_split,
        })
    }

    pub(super) const fn has_retries(&self) -> bool {
        self.delayed[0] > 0
    }

    pub(super) fn count(&self, tab: Tab) -> Html {
        let counts = self.counts.last();
        let part = |count| html! { @if !self.is_split { "≥\u{a0}" } (tally(count)) };
        match tab {
            Tab::Ready => tally(counts.ready),
            Tab::Running => tally(counts.leased),
            Tab::Retrying => part(self.delayed[0]),
            Tab::Scheduled => part(self.delayed[1]),
            Tab::Dead => tally(counts.dead),
        }
    }

    pub(super) fn rate(&self, counter: fn(&Counts) -> u64) -> Html {
        or_dash(self.counts.rate(counter).filter(|_| self.has_totals).map(rate))
    }

    pub(super) fn rate_chart(&self, counter: fn(&Counts) -> u64, tone: Tone) -> Html {
        html! { @if self.has_totals { (chart::line(&self.counts.rates(counter), tone)) } }
    }
}

/// Returns the fields that name a group in a link or a form.
pub(super) fn fields(name: &GroupName) -> [(&str, &str); 2] {
    let group = Some(name.group()).filter(|it| *it != GroupName::DEFAULT);
    [("name", name.queue()), ("group", group.unwrap_or_default())]
}

async fn load(
    servers: Arc<Servers>,
    (sought, offset): (String, usize),
    last: Option<Arc<Queues>>,
) -> Result<Queues, Error> {
    let althing = servers.althing().await?;
    let last = last.as_deref();
    let mut names = servers.health.groups().await?;
    names.retain(|it| contains(&it.short(), &sought));
    let is_listed = servers.health.scope().queues.is_empty();
    let known: HashMap<_, _> =
        last.iter().flat_map(|it| &it.page).map(|it| (&it.name, it)).collect();
    let request = |name: &GroupName| {
        let group = Group::load(althing, name.clone(), ROWS, known.get(name).copied());
        async move {
            match group.await {
                // It was deleted after it was listed.
                Err(error) if is_listed && error.kind() == ErrorKind::NotFound => Ok(None),
                group => group.map(Some),
            }
        }
    };
    let requests = names.iter().skip(offset).take(ROWS).map(request).collect();
    let page: Vec<_> = cache::all(requests).await?.into_iter().flatten().collect();
    Ok(Queues { page, total: names.len() })
}

pub(super) async fn page(view: &View) -> Html {
    let read = view.read(Section::QUEUES, (view.search().to_owned(), view.offset()), load).await;
    let row = |group: &Group| {
        let counts = group.counts.last();
        let cells = cells![
            html! {
                (named_link(&view.link("queue", &fields(&group.name)), &group.name.short()))
                @if group.is_paused { " " (badge(Tone::Warm, t!(view, "Paused", "已暂停"))) }
            },
            chart::line(&group.counts.levels(|it| it.ready), Tone::Active),
            tally(counts.ready),
            or_dash(counts.oldest.map(|it| view.duration(it))),
            tally(counts.leased),
            group.count(Tab::Retrying),
            group.count(Tab::Scheduled),
            html! { @if !group.is_split { (tally(counts.delayed)) } },
            alarming(Tone::Bad, counts.dead),
            group.rate(|it| it.sent),
            group.rate(|it| it.done),
        ];
        Row::new(&group.name, cells)
    };
    let columns = [
        text("Queue", "队列"),
        word("Backlog", "积压"),
        figure("Ready", "就绪"),
        figure("Longest wait", "最长等待"),
        figure("Running", "处理中"),
        figure("Retrying", "等待重试"),
        figure("Scheduled", "定时"),
        figure("All delayed", "延迟总数"),
        figure("Dead", "死信"),
        figure("Sent/s", "每秒发送"),
        figure("Done/s", "每秒完成"),
    ];
    let first = Command::on_engine(view, "queue send").argument("mail").argument("hello");
    let content = |queues: &Queues| {
        html! {
            (parts::search(view, &t!(view, "Part of a name", "名称的一部分")))
            @if queues.page.is_empty() {
                (parts::empty(view, &t!(view, "There are no queues", "还没有队列"),
                    &t!(view, "The first message creates its queue. Send one:",
                        "第一条消息会自动创建队列。发送一条："), &first))
            }
            (table(view, columns, queues.page.iter().map(row)))
            (parts::position_pager(view, queues.total))
        }
    };
    html! {
        (show(view, &read, content))
        @if let Err(Missing::Failed(_)) = read {
            (parts::open_by_name(view, "queue", &t!(view, "QUEUE or QUEUE/GROUP", "队列，或 队列/消费组")))
        }
        (Command::on_engine(view, "queue list").footer(view))
    }
}
