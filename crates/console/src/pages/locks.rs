//! Locks, elections and the other resources, with their holders and waiters.

use std::sync::Arc;

use althing::health::{Age, Health};
use althing::kv::is_reserved;
use althing::{Error, Kind, Member, Resource, Token};
use maud::{Html, html};

use crate::cache;
use crate::html::command::Command;
use crate::html::format::{line, number, or_dash, quoted};
use crate::html::parts::{self, Tone, alarming, badge, named_link, show};
use crate::html::table::{Row, cells, figure, table, text, word};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::{Missing, ROWS, View, contains};

/// The number of members of one resource that its page shows.
const MEMBERS_MAX: usize = 1000;

struct Locks {
    /// The resources of one page. Those with waiters come first.
    page: Vec<WaitQueue>,
    total: usize,
}

/// One resource with its wait queue.
struct WaitQueue {
    resource: Resource,
    holders: Option<usize>,
    count: usize,
    /// The first members, and the first waiter if it is not among them.
    participants: Vec<Participant>,
}

struct Participant {
    position: usize,
    token: Token,
    owner: String,
    age: Age,
}

impl WaitQueue {
    async fn load(servers: &Servers, resource: Resource, kept: usize) -> Result<Self, Error> {
        let members =
            servers.althing().await?.list_members(resource.kind(), resource.name()).await?;
        let holders = resource.kind().holders(&members);
        let count = members.len();
        let member = |(position, member): (usize, Member)| {
            let age = servers.health.age_of(&resource, &member);
            // etcd's own clients publish no name.
            let owner =
                if member.payload.is_empty() { "–".to_owned() } else { line(member.payload) };
            Participant { position, token: member.token, owner, age }
        };
        let members =
            members.into_iter().enumerate().filter(|it| it.0 < kept || Some(it.0) == holders);
        Ok(Self { participants: members.map(member).collect(), resource, holders, count })
    }

    fn waiters(&self) -> Option<u64> {
        self.holders.map(|holders| (self.count - holders) as u64)
    }

    fn first_waiter(&self) -> Option<&Participant> {
        self.participants.iter().find(|it| Some(it.position) == self.holders)
    }

    fn first_holder(&self) -> Option<&Participant> {
        self.participants.first().filter(|_| self.holders != Some(0))
    }
}

pub(super) fn link(view: &View, kind: Kind, name: &str) -> String {
    view.link("lock", &[("name", name), ("kind", kind.word())])
}

async fn load(
    servers: Arc<Servers>,
    (sought, offset): (String, usize),
    _: Option<Arc<Locks>>,
) -> Result<Locks, Error> {
    let althing = servers.althing().await?;
    let mut all: Vec<_> = althing.count_members().await?.into_iter().collect();
    // Althing's own groups appear on the pages of jobs, schedules and shares.
    all.retain(|(it, _)| {
        contains(it.name(), &sought) && !(sought.is_empty() && is_reserved(it.name()))
    });
    // Several members of a read-write lock are often all readers, so it comes after the locks.
    let rank =
        |kind, count| (!Health::may_be_stuck(kind, count), kind == Kind::ReadWriteLock, count == 1);
    all.sort_by_key(|(it, count)| rank(it.kind(), *count));
    let total = all.len();
    let request = |(resource, _)| WaitQueue::load(&servers, resource, 1);
    let requests = all.into_iter().skip(offset).take(ROWS).map(request).collect();
    let mut page = cache::all(requests).await?;
    page.retain(|it| it.count > 0);
    Ok(Locks { page, total })
}

pub(super) async fn page(view: &View) -> Html {
    let read = view.read(Section::LOCKS, (view.search().to_owned(), view.offset()), load).await;
    let row = |queue: &WaitQueue| {
        let kind = queue.resource.kind();
        let holder = queue.first_holder();
        let more = queue.holders.unwrap_or(queue.count).saturating_sub(1);
        let tone = if kind == Kind::Election { Tone::Plain } else { Tone::Warm };
        let cells = cells![
            named_link(&link(view, kind, queue.resource.name()), queue.resource.name()),
            html! { span.soft { (kind_name(view, kind)) } },
            html! {
                (or_dash(holder.map(|it| quoted(&it.owner)))) @if more > 0 {
                    span.soft { " +" (number(more)) }
                }
            },
            or_dash(holder.map(|it| view.age(it.age))),
            or_dash(holder.map(|it| it.token.number())),
            or_dash(queue.waiters().map(|it| alarming(tone, it))),
            or_dash(queue.first_waiter().map(|it| view.age(it.age))),
        ];
        Row::new(&queue.resource, cells)
    };
    let columns = [
        text("Name", "名称"),
        word("Kind", "类型"),
        text("Holder", "持有者"),
        figure("Age", "时长"),
        figure("Token", "令牌"),
        figure("Waiters", "等待者"),
        figure("Longest wait", "最长等待"),
    ];
    let first = Command::on_engine(view, "lock").argument("demo").followed_by(" -- sleep 600");
    let content = |locks: &Locks| {
        html! {
            (parts::search(view, &t!(view, "Part of a name", "名称的一部分")))
            @if locks.page.is_empty() {
                (parts::empty(view, &t!(view, "No lock is held", "没有被持有的锁"),
                    &t!(view, "A lock or an election is listed while somebody holds it. Try one:",
                        "锁或选举只在有人持有时才会列出。试一试："), &first))
            }
            (table(view, columns, locks.page.iter().map(row)))
            (parts::position_pager(view, locks.total))
        }
    };
    html! {
        (show(view, &read, content))
        @if let Err(Missing::Failed(_)) = read {
            (parts::open_by_name(view, "lock", &t!(view, "Name of a lock", "锁的名称")))
        }
        (Command::on_engine(view, "lock list").footer(view))
    }
}

async fn load_one(
    servers: Arc<Servers>,
    (kind, name): (Kind, String),
    _: Option<Arc<WaitQueue>>,
) -> Result<WaitQueue, Error> {
    let resource = Resource::new(kind, &name)?;
    WaitQueue::load(&servers, resource, MEMBERS_MAX).await
}

pub(super) async fn page_of_one(view: &View) -> Html {
    let name = view.query.get("name");
    let kind = view.query.get("kind").parse().unwrap_or(Kind::Lock);
    let read = view.read(Section::LOCKS, (kind, name.to_owned()), load_one).await;
    let columns = [
        word("State", "状态"),
        text("Owner", "所有者"),
        figure("Age", "时长"),
        figure("Token", "令牌"),
    ];
    let content = |queue: &WaitQueue| {
        let row = |member: &Participant| {
            let state = match queue.holders {
                _ if kind == Kind::Group => badge(Tone::Good, t!(view, "Member", "成员")),
                Some(holders) if member.position < holders => {
                    badge(Tone::Good, t!(view, "Holds", "持有"))
                }
                Some(_) => badge(Tone::Warm, t!(view, "Waits", "等待")),
                None => badge(Tone::Plain, t!(view, "In line", "排队中")),
            };
            Row::new(
                member.token,
                cells![state, quoted(&member.owner), view.age(member.age), member.token.number()],
            )
        };
        let (shown, pager) = parts::page_by_position(view, &queue.participants);
        html! {
            (parts::facts(&[
                (t!(view, "Kind", "类型"), html! { (kind_name(view, kind)) }),
                (t!(view, "Holders and waiters", "持有者与等待者"), html! { (number(queue.count)) }),
            ]))
            (table(view, columns, shown.iter().map(row)))
            (pager)
            p.note { (t!(view,
                "An age includes the wait. To free a lock, stop the process of its holder.",
                "时长包含等待时间。要释放锁，请停止持有者的进程。")) }
        }
    };
    html! { (show(view, &read, content)) (command(view, kind, name).footer(view)) }
}

pub(super) fn command(view: &View, kind: Kind, name: &str) -> Command {
    Command::on_engine(view, "lock show").option("--kind", kind.word()).argument(name)
}

fn kind_name(view: &View, kind: Kind) -> &'static str {
    let (english, chinese) = match kind {
        Kind::Lock => ("Lock", "锁"),
        Kind::ReadWriteLock => ("Read-write lock", "读写锁"),
        Kind::Semaphore => ("Semaphore", "信号量"),
        Kind::Election => ("Election", "选举"),
        Kind::Group => ("Group", "成员组"),
        Kind::Barrier => ("Barrier", "屏障"),
    };
    view.language.pick(english, chinese)
}
