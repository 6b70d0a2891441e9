//! The jobs with their progress, and the workers.

use std::sync::Arc;
use std::time::Duration;

use althing::health::{Problem, Severity};
use althing::jobs::{Phase, Status, roster};
use althing::{Error, Page};
use maud::{Html, html};
use serde_json::Value;

use crate::cache;
use crate::history::History;
use crate::html::chart;
use crate::html::command::Command;
use crate::html::format::{line, number, or_dash, quoted, rate, tally};
use crate::html::parts::{self, Tone, alarming, badge, named_link, show};
use crate::html::table::{Row, cells, figure, table, text, word};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::{ROWS, View};

/// A job without its description, which can have the values of variables.
pub(super) struct Job {
    pub(super) status: Status,
    /// The finished tasks.
    progress: History<u64>,
    /// Why no task runs.
    obstacle: Option<(Problem, Severity)>,
}

impl Job {
    pub(super) async fn load(
        servers: &Servers,
        name: String,
        last: Option<&Self>,
    ) -> Result<Option<Self>, Error> {
        let job = servers.althing().await?.jobs::<Value, Value>(&name);
        let Some(mut status) = job.status().await? else { return Ok(None) };
        (status.description, status.parameters) = (Value::Null, Value::Null);
        let last = last.filter(|it| it.status.id == status.id);
        Ok(Some(Self {
            progress: History::extend(last.map(|it| &it.progress), status.done + status.failed),
            obstacle: servers
                .health
                .obstacle_of(&status)
                .await?
                .map(|it| (it.problem, it.severity)),
            status,
        }))
    }

    pub(super) fn total(&self) -> u64 {
        let Status { total, done, failed, running, open, cancelled, .. } = self.status;
        total.unwrap_or(done + failed + running + open + cancelled)
    }

    pub(super) fn bar(&self) -> Html {
        let Status { done, failed, running, .. } = self.status;
        chart::bar(
            &[(done, Tone::Good), (failed, Tone::Bad), (running, Tone::Active)],
            self.total(),
        )
    }

    pub(super) fn rate(&self) -> Html {
        or_dash(self.progress.rate(|it| *it).filter(|_| !self.status.phase.has_stopped()).map(rate))
    }

    pub(super) fn rate_chart(&self) -> Html {
        chart::line(&self.progress.rates(|it| *it), Tone::Good)
    }

    /// Returns the time that the open tasks need at the current rate.
    pub(super) fn time_left(&self, view: &View) -> Html {
        let rate = self.progress.rate(|it| *it).filter(|_| self.status.phase == Phase::Running);
        let seconds = rate.map(|it| (self.status.open + self.status.running) as f64 / it);
        or_dash(
            seconds.and_then(|it| Duration::try_from_secs_f64(it).ok()).map(|it| view.duration(it)),
        )
    }

    pub(super) fn phase(&self, view: &View) -> Html {
        match self.status.phase {
            _ if self.obstacle == Some((Problem::JobBlocked, Severity::Critical)) => {
                badge(Tone::Bad, t!(view, "Blocked", "受阻"))
            }
            _ if self.obstacle == Some((Problem::JobBlocked, Severity::Notice)) => {
                badge(Tone::Plain, t!(view, "Waiting", "等待中"))
            }
            _ if self.obstacle == Some((Problem::JobStalled, Severity::Warning)) => {
                badge(Tone::Warm, t!(view, "No worker", "没有工作进程"))
            }
            Phase::Submitting => badge(Tone::Active, t!(view, "Submitting", "提交中")),
            Phase::Finished if self.status.has_succeeded() => {
                badge(Tone::Good, t!(view, "Succeeded", "成功"))
            }
            Phase::Finished => badge(Tone::Bad, t!(view, "Failed", "失败")),
            Phase::Halted => badge(Tone::Bad, t!(view, "Halted", "已中止")),
            Phase::Cancelled => badge(Tone::Plain, t!(view, "Cancelled", "已取消")),
            _ => badge(Tone::Active, t!(view, "Running", "运行中")),
        }
    }
}

async fn load(
    servers: Arc<Servers>,
    page: Page,
    last: Option<Arc<Vec<Job>>>,
) -> Result<Vec<Job>, Error> {
    let althing = servers.althing().await?;
    let last = last.as_deref();
    let request = |(name, _): (String, u64)| {
        let last = last.and_then(|it| it.iter().find(|it| it.status.name == name));
        Job::load(&servers, name, last)
    };
    let requests = althing.list_jobs_page(&page).await?.into_iter().map(request).collect();
    Ok(cache::all(requests).await?.into_iter().flatten().collect())
}

pub(super) async fn page(view: &View) -> Html {
    let (read, workers) =
        tokio::join!(view.read(Section::JOBS, view.page(), load), workers(view, None));
    let row = |job: &Job| {
        let status = &job.status;
        let cells = cells![
            named_link(&view.link_to("job", &status.name), &status.name),
            job.phase(view),
            html! { (job.bar()) (number(status.done)) span.soft { " / " (number(job.total())) } },
            tally(status.running),
            alarming(Tone::Bad, status.failed),
            job.rate(),
            job.time_left(view),
        ];
        Row::new(&status.name, cells)
    };
    let columns = [
        text("Job", "作业"),
        word("State", "状态"),
        word("Done", "已完成"),
        figure("Running", "运行中"),
        figure("Failed", "失败"),
        figure("Tasks/s", "每秒任务"),
        figure("Time left", "剩余时间"),
    ];
    let first =
        Command::on_engine(view, "run").argument("demo").followed_by(" -- sleep ::: 5 10 15");
    let content = |jobs: &Vec<Job>| {
        let (shown, pager) = parts::page_by_name(view, jobs, |it| &it.status.name);
        html! {
            (parts::search(view, &t!(view, "Start of a name", "名称的前缀")))
            @if shown.is_empty() {
                (parts::empty(view, &t!(view, "There are no jobs", "还没有作业"),
                    &t!(view, "A job runs one command over many inputs, on many machines. Try one:",
                        "作业在多台机器上对大量输入执行同一条命令。试一试："), &first))
            }
            (table(view, columns, shown.iter().map(row)))
            (pager)
            (workers)
        }
    };
    html! { (show(view, &read, content)) (Command::on_engine(view, "job list").footer(view)) }
}

/// Lists the processes of `althing run` and `althing work`, or those of the job `name`.
pub(super) async fn workers(view: &View, name: Option<&str>) -> Html {
    let load =
        |servers: Arc<Servers>, (), _| async move { roster::list(servers.althing().await?).await };
    let Ok(all) = view.read(Section::JOBS, (), load).await else { return html! {} };
    let is_meant = |job: &&roster::JobEntry| name.is_none_or(|it| it == job.name);
    let workers: Vec<_> = all
        .iter()
        .filter(|it| name.is_none() || it.1.jobs.iter().any(|it| is_meant(&it)))
        .collect();
    let row = |(token, worker): &&(_, roster::Entry)| {
        let jobs = || worker.jobs.iter().filter(is_meant);
        let running: usize = jobs().map(|it| it.running).fold(0, usize::saturating_add);
        let state = super::workers::state(view, worker.is_draining, running);
        let notes = jobs().filter_map(|it| it.left.as_ref().or(it.warning.as_ref()));
        let cells = cells![
            quoted(line(worker.name())),
            state,
            html! { (running) span.soft { " / " (worker.slots) } },
            html! {
                @for job in jobs() { (named_link(&view.link_to("job", &job.name), &job.name)) " " }
            },
            html! { @for note in notes { div { (quoted(line(note))) } } },
        ];
        Row::new(token, cells)
    };
    let columns = [
        text("Worker", "工作进程"),
        word("State", "状态"),
        figure("Slots in use", "占用槽位"),
        text("Jobs", "作业"),
        text("Note", "备注"),
    ];
    html! {
        @if !workers.is_empty() { h2 { (view.count(workers.len(), "worker", "个工作进程")) } }
        (table(view, columns, workers.iter().take(ROWS).map(row)))
        @if workers.len() > ROWS { (Command::on_engine(view, "job workers").show(view)) }
    }
}
