//! One job: its progress, its workers, and its failed tasks by reason.

use std::sync::Arc;

use althing::Error;
use althing::jobs::{Finished, Phase};
use althing::queue::{Cause, headline};
use althing_command_jobs::stored::{Input, Output, input_text};
use futures_util::{StreamExt as _, TryStreamExt as _};
use maud::{Html, html};
use serde_json::Value;

use super::jobs::{Job, workers};
use super::require;
use crate::actions::{self, Verb};
use crate::html::command::Command;
use crate::html::format::{line, number, quoted};
use crate::html::parts::{self, show, stat};
use crate::html::table::{Row, cells, figure, table, text};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::{View, contains};

/// The number of failed tasks that are read.
const FAILURES_MAX: usize = 1000;

struct Details {
    job: Job,
    failures: Vec<Failure>,
}

struct Failure {
    /// Counted from 1, as the commands do.
    number: u64,
    input: String,
    machine: String,
    attempts: u32,
    reason: String,
}

impl Failure {
    fn new(task: Finished<Value, Value>) -> Self {
        // A job of Rust or Python has other values.
        let output = task.output.and_then(|output| serde_json::from_value::<Output>(output).ok());
        let input = serde_json::from_value::<Input>(task.input.clone());
        Self {
            number: task.index.saturating_add(1),
            input: line(input.map_or_else(|_| task.input.to_string(), |input| input_text(&input))),
            machine: line(output.unwrap_or_default().machine),
            attempts: task.attempts,
            reason: task.failure.unwrap_or_default(),
        }
    }
}

async fn load(
    servers: Arc<Servers>,
    name: String,
    last: Option<Arc<Details>>,
) -> Result<Details, Error> {
    let althing = servers.althing().await?;
    let job =
        require(Job::load(&servers, name.clone(), last.as_ref().map(|it| &it.job)).await?, "job")?;
    let mut failures = Vec::new();
    let mut failed = althing
        .jobs::<Value, Value>(&name)
        .failed()
        .take(FAILURES_MAX.min(job.status.failed as usize));
    while let Some(task) = failed.try_next().await? {
        failures.push(Failure::new(task));
    }
    Ok(Details { job, failures })
}

pub(super) async fn page(view: &View) -> Html {
    let name = view.query.get("name");
    let (read, workers) =
        tokio::join!(view.read(Section::JOBS, name.to_owned(), load), workers(view, Some(name)));
    let content = |Details { job, failures }: &Details| {
        let status = &job.status;
        let fields = [("name", name)];
        let done = html! { (number(status.done)) span.soft { " / " (number(job.total())) } };
        let failed = html! { span.bad[status.failed > 0] { (number(status.failed)) } };
        let can_retry =
            status.failed > 0 && status.phase != Phase::Cancelled || status.phase == Phase::Halted;
        html! {
            div.tools {
                div.row {
                    (job.phase(view))
                    @if let Some(after) = &status.after {
                        span {
                            (t!(view, "Runs after ", "前置作业："))
                            (parts::named_link(&view.link_to("job", after), after))
                        }
                    }
                }
                div.row {
                    @if can_retry { (actions::button(view, Verb::RetryJob, &fields)) }
                    @if !matches!(status.phase, Phase::Finished | Phase::Cancelled) {
                        (actions::button(view, Verb::CancelJob, &fields))
                    }
                    (actions::button(view, Verb::DeleteJob, &fields))
                }
            }
            div.stats {
                (stat(&t!(view, "Done", "已完成"), done, job.bar()))
                (stat(&t!(view, "Running", "运行中"), number(status.running), ""))
                (stat(&t!(view, "Failed", "失败"), failed, ""))
                (stat(&t!(view, "Tasks per second", "每秒任务"), job.rate(), job.rate_chart()))
                (stat(&t!(view, "Time left", "剩余时间"), job.time_left(view), ""))
            }
            (workers)
            @if status.failed > 0 { (failures_by_reason(view, failures, status.failed)) }
        }
    };
    html! {
        (show(view, &read, content))
        (Command::on_engine(view, "job failed").argument(name).footer(view))
    }
}

fn failures_by_reason(view: &View, failures: &[Failure], total: u64) -> Html {
    let is_sought = |it: &&Failure| {
        [&it.input, &it.machine, &it.reason].iter().any(|it| contains(it, view.search()))
    };
    let found: Vec<_> = failures.iter().filter(is_sought).collect();
    let reasons = Cause::group(found.iter().map(|it| (Cause::new(None, &it.reason), &it.reason)));
    let reason = |(cause, alike): &(Cause, Vec<&String>)| {
        let text = html! { (quoted(&cause.headline)) (parts::traceback(view, alike[0])) };
        Row::new(&cause.kind, cells![text, number(alike.len())])
    };
    let task = |it: &&Failure| {
        let machine = html! { @if !it.machine.is_empty() { (quoted(&it.machine)) } };
        Row::new(
            it.number,
            cells![
                quoted(&it.input),
                it.number,
                quoted(headline(&it.reason)),
                machine,
                it.attempts
            ],
        )
    };
    let columns = [
        text("Input", "输入"),
        figure("Task", "任务"),
        text("Reason", "原因"),
        text("Machine", "机器"),
        figure("Attempts", "尝试次数"),
    ];
    let (shown, pager) = parts::page_by_position(view, &found);
    let read = number(failures.len());
    let all = number(total);
    html! {
        h2 { (t!(view, "Failed tasks", "失败的任务")) }
        (parts::search(view, &t!(view, "Part of an input, a machine or a reason", "输入、机器或原因的一部分")))
        @if total > FAILURES_MAX as u64 {
            p.note { (t!(view,
                "This covers the first {read} of {all}. The command below lists all.",
                "这里仅包含 {all} 个中的前 {read} 个，下方的命令可列出全部。")) }
        }
        @if found.is_empty() { div.empty { p { (t!(view, "Nothing matches", "没有匹配项")) } } }
        (table(
            view,
            [text("Reason", "原因"), figure("Tasks", "任务数")],
            reasons.iter().take(10).map(reason),
        ))
        (table(view, columns, shown.iter().map(task)))
        (pager)
    }
}
