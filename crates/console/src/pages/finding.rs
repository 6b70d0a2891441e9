//! Shows one finding of the health report, with its link, its button and its command.

use althing::Kind;
use althing::health::{Finding, Part, Problem, Severity};
use althing::queue::GroupName;
use maud::{Html, html};

use super::queues::fields;
use super::{locks, message};
use crate::actions::{self, Verb};
use crate::html::command::Command;
use crate::html::format::{digest, line, number, quoted};
use crate::html::parts::{Tone, badge, is_empty, named_link};
use crate::language::Language;
use crate::section::Section;
use crate::view::View;

/// What helps with a finding.
struct Help {
    link: String,
    command: Command,
    button: Option<Html>,
}

pub(super) fn show(view: &View, finding: &Finding) -> Html {
    let Finding { problem, part, name, cause, age, .. } = finding;
    let Help { link, command, button } = help(view, finding);
    let label = t!(view, "Show the command", "显示命令");
    html! {
        li id={ "finding-" (digest((problem, name, &link))) } data-problem=(problem.word()) {
            (badge(tone(finding), Section::of(*part).title(view.language)))
            div {
                div.what {
                    @if !name.is_empty() { (named_link(&link, &line(name))) " " }
                    (summary(view, finding))
                }
                @if let Some(cause) = cause.as_ref().map(|it| quoted(line(it))) {
                    div.why {
                        @if let Some((group, id)) = &finding.message {
                            a href=(message::link(view, group, id)) { (cause) }
                        } @else { (cause) }
                    }
                }
                details {
                    summary.button title=(label) aria-label=(label) { ">_" }
                    (command.show(view))
                    p.note { (t!(view, "Runbook: ", "运维手册：")) (problem.runbook()) }
                }
            }
            span.since { (age.map(|it| view.age(it)).unwrap_or_default()) }
            div.help {
                @if let Some(button) = button.filter(|it| !is_empty(it)) { (button) }
                @else if *part != Part::Engine {
                    a.button href=(link) { (t!(view, "Open", "查看")) }
                }
            }
        }
    }
}

pub(super) const fn tone(finding: &Finding) -> Tone {
    match finding.severity {
        Severity::Critical => Tone::Bad,
        Severity::Notice => Tone::Plain,
        _ => Tone::Warm,
    }
}

pub(super) fn summary(view: &View, finding: &Finding) -> String {
    let count = number(finding.count);
    if let Some(text) = chinese(finding.problem).filter(|_| view.language == Language::Chinese) {
        return text.replace('#', &count);
    }
    let mut text = finding.summary_with(&count);
    text[..1].make_ascii_uppercase();
    text
}

fn help(view: &View, finding: &Finding) -> Help {
    use Problem::*;
    let Finding { problem, part, name, kind, .. } = finding;
    let route = Section::of(*part).route;
    let list = view.link(route, &[]);
    let search = view.link(route, &[("q", name)]);
    let on_engine = |words| Command::on_engine(view, words);
    let on_job = |words| (view.link_to("job", name), on_engine(words).argument(name));
    let kind = kind.unwrap_or(Kind::Lock);
    let (link, command) = match (problem, part, name.parse()) {
        (Unreadable | Incomplete, ..) => (list, Command::doctor(view)),
        (_, Part::Queues, Ok(group)) => return help_with_queue(view, *problem, &group),
        (NoSpace | Corrupt, ..) => (list, Command::on_cluster(view, "server alarm list")),
        (_, Part::Cluster, _) => (list, Command::on_cluster(view, "server status")),
        (LongWait, ..) => (locks::link(view, kind, name), locks::command(view, kind, name)),
        (JobFailed | JobHalted, ..) => on_job("job failed"),
        (MissingResults, ..) => on_job("job results"),
        (JobBlocked, ..) => on_job("job cancel"),
        (JobStalled, ..) => on_job("work --only"),
        (_, Part::Schedules, _) => (search, on_engine("cron show").argument(name)),
        (_, Part::Shares, _) => (search, on_engine("share list")),
        (_, Part::Outbox, _) => (list, Command::on_outbox(view, "list")),
        (NoCoordinator | CoordinatorStalled | OpenApi, ..) => (list, on_engine("txn serve")),
        (CoordinatorPaused, ..) => {
            (list, on_engine("queue resume").argument(althing::services::TURNS_QUEUE))
        }
        (_, Part::Sagas, _) => (view.link_to("saga", name), on_engine("txn show").argument(name)),
        (InDoubt, ..) => (list, Command::plain("txn orphans").with_databases(view)),
        _ => (list, Command::doctor(view)),
    };
    let button = match problem {
        JobFailed | JobHalted => Some(actions::button(view, Verb::RetryJob, &[("name", name)])),
        TickFailed => Some(actions::button(view, Verb::RunNow, &[("name", name)])),
        RefusedRows => Some(actions::button(view, Verb::RetryOutbox, &[])),
        _ => None,
    };
    Help { link, command, button }
}

fn help_with_queue(view: &View, problem: Problem, group: &GroupName) -> Help {
    let (tab, words, verb) = match problem {
        Problem::DeadMessages => ("dead", "failed", Some(Verb::ReplayAll)),
        Problem::QueueFailing | Problem::UnknownTask | Problem::Postponed => {
            ("retrying", "peek --state delayed", None)
        }
        Problem::Starved => ("delayed", "peek --state delayed", None),
        Problem::LongAttempt => ("leased", "peek --state leased", None),
        Problem::QueuePaused => ("ready", "resume", Some(Verb::Resume)),
        _ => ("ready", "show", None),
    };
    let fields = fields(group);
    Help {
        link: view.link("queue", &[fields[0], fields[1], ("stage", tab)]),
        command: Command::on_queue(view, words, group),
        button: verb.map(|verb| actions::button(view, verb, &fields)),
    }
}

/// `#` stands for the count.
const fn chinese(problem: Problem) -> Option<&'static str> {
    Some(match problem {
        Problem::WritesBlocked => "无法写入",
        Problem::Unreadable => "无法读取",
        Problem::NoLeader => "没有领导者，无法写入",
        Problem::NoSpace => "告警 NOSPACE",
        Problem::Corrupt => "告警 CORRUPT",
        Problem::NodeDown => "无响应",
        Problem::LowSpace => "已用超过配额的 80%",
        Problem::NodeBehind => "落后 # 条日志",
        Problem::QueueFailing => "持续失败，# 条消息等待重试",
        Problem::NoWorker => "# 条消息在等待，但没有工作进程",
        Problem::DeadMessages => "# 条死信",
        Problem::UnknownTask => "# 条消息的任务在工作进程中不存在",
        Problem::LongAttempt => "# 次尝试运行过久",
        Problem::Backlog => "# 条消息在等待",
        Problem::QueuePaused => "已暂停，# 条消息在等待",
        Problem::Postponed => "# 条消息被推迟",
        Problem::WorkerErrors => "# 个工作进程的请求被引擎拒绝或失败",
        Problem::FailuresDeleted => "# 条失败的消息已被上限删除",
        Problem::Expiring => "# 条消息已过期",
        Problem::Starved => "# 条消息被替换，没有一条得到执行",
        Problem::Unchecked => "仅做了部分检查",
        Problem::Unused => "尚未被使用",
        Problem::JobFailed => "# 个任务失败",
        Problem::JobHalted => "已中止，# 个任务失败",
        Problem::MissingResults => "# 个输入没有结果",
        Problem::JobBlocked => "在等待未能成功的作业",
        Problem::JobStalled => "# 个任务待处理，但没有工作进程在执行",
        Problem::TickFailed => "上次执行失败",
        Problem::TickOverdue => "# 次触发逾期未执行",
        Problem::LongTick => "一次执行运行过久",
        Problem::NoScheduler => "没有进程在运行它",
        Problem::SchedulePaused => "已暂停",
        Problem::LongWait => "# 个等待者",
        Problem::NoSource => "# 个节点正在获取，但都没有完整副本",
        Problem::RelayStalled => "# 行待发送",
        Problem::RefusedRows => "# 行被拒绝",
        Problem::NoCoordinator => "没有协调者在运行，事务无法推进",
        Problem::CoordinatorPaused => "协调者的队列已暂停，# 个事务未结束",
        Problem::CoordinatorStalled => "协调者没有处理事务，# 个事务未结束",
        Problem::OpenApi => "能访问此协调者的任何人都可以发起调用",
        Problem::SagaFailing => "# 个事务的调用持续失败",
        Problem::LongSaga => "# 个事务运行过久",
        Problem::InDoubt => "# 个已准备的事务仍持有锁",
        Problem::UnsafeSetting => "有设置削弱了保证",
        Problem::Incomplete => "仅检查了前 # 项",
        _ => return None,
    })
}

#[test]
fn each_problem_has_a_translation() {
    assert_eq!(Problem::ALL.iter().find(|it| chinese(**it).is_none()), None);
}
