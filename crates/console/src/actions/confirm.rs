//! The page that says what an action covers, before it happens.

use althing::Error;
use althing::services::Operation;
use maud::{Html, html};

use super::Verb;
use super::perform::{Action, refused_rows};
use crate::html::command::Command;
use crate::html::format::{line, quoted};
use crate::html::layout::Content;
use crate::html::parts::{hidden, show};
use crate::pages::listing::{Selection, Tab};
use crate::pages::queue::group_name;
use crate::pages::{key, require};
use crate::section::Section;
use crate::view::View;

struct Question {
    question: String,
    consequence: String,
    command: Command,
    /// See [`Action::expected`].
    expected: u64,
    /// The messages that it covers.
    ids: Vec<String>,
    /// The reason that they share.
    reason: Option<String>,
    /// What the viewer fills in.
    inputs: Option<Html>,
}

impl Question {
    const fn new(question: String, consequence: String, command: Command, expected: u64) -> Self {
        Self {
            question,
            consequence,
            command,
            expected,
            ids: Vec::new(),
            reason: None,
            inputs: None,
        }
    }
}

pub(crate) async fn confirmation(view: &View) -> Option<Content> {
    let action = Action::parse(&view.query).filter(|it| !it.verb.is_immediate())?;
    let question = async {
        match action.verb.section() {
            _ if matches!(action.verb, Verb::RetrySome | Verb::RetryAll | Verb::RunEarly) => {
                about_retries(view, &action).await
            }
            _ if matches!(action.verb, Verb::RedirectSaga | Verb::SettleSaga) => {
                about_call(view, &action)
            }
            Section::SCHEDULES => Ok(about_schedule(view, &action)),
            Section::QUEUES => about_queue(view, &action).await,
            Section::JOBS => about_job(view, &action).await,
            _ => about_other(view, &action).await,
        }
    };
    let body = show(view, &view.read_once(question).await, |it| form(view, &action, it));
    let subject = Some(action.subject()).filter(|it| !it.is_empty());
    Some(Content { section: action.verb.section(), subject, body })
}

fn form(view: &View, action: &Action, question: &Question) -> Html {
    let verb = action.verb;
    let expected = question.expected.to_string();
    let is_harmless = !verb.needs_name()
        && !matches!(verb, Verb::Cancel | Verb::CancelJob | Verb::CancelSaga | Verb::SettleSaga);
    html! {
        form.card.question method="post" action=(view.link("act", &[])) {
            (hidden(&[
                ("verb", verb.word()),
                ("name", action.name()),
                ("group", action.fields.get("group")),
                ("expected", &expected),
            ]))
            (hidden(&action.place()))
            @for id in &question.ids { (hidden(&[("id", id)])) }
            h2 { (question.question) }
            @if let Some(reason) = &question.reason {
                p { (t!(view, "Reason: ", "原因：")) (quoted(reason)) }
            }
            p { (question.consequence) }
            @if !question.ids.is_empty() {
                details open[question.ids.len() <= 10] {
                    summary { (view.count(question.ids.len(), "ID", "个 ID")) }
                    @for id in &question.ids { div { code { (quoted(id)) } } }
                }
            }
            @if let Some(inputs) = &question.inputs { (inputs) }
            @if verb.needs_name() {
                label {
                    span {
                        (t!(view, "To confirm, type ", "请输入以下名称以确认：")) code {
                            (quoted(action.name()))
                        }
                    }
                    input name="typed" required autocomplete="off" spellcheck="false";
                }
            }
            div.row {
                button.primary[is_harmless].danger[!is_harmless] { (verb.label(view)) }
                a.button href=(action.link_back(view)) { (t!(view, "Back", "返回")) }
            }
        }
        (question.command.footer(view))
    }
}

async fn about_queue(view: &View, action: &Action) -> Result<Question, Error> {
    let name = group_name(&action.fields)?;
    let command = |verb| Command::on_queue(view, verb, &name);
    let dead = |count: u64| view.count(count, "dead message", "条死信");
    let replay = |count, command| {
        let dead = dead(count);
        let consequence = t!(
            view,
            "They become ready again, with zero attempts.",
            "它们将重新就绪，尝试次数归零。"
        );
        Question::new(t!(view, "Replay {dead}?", "重放 {dead}？"), consequence, command, count)
    };
    if action.verb == Verb::Cancel {
        let id = action.fields.get("id");
        let consequence = t!(
            view,
            "It is deleted for good. A consumer that holds it loses it.",
            "消息将被永久删除，正在处理它的消费者会失去它。"
        );
        let question = Question::new(
            t!(view, "Cancel this message?", "取消这条消息？"),
            consequence,
            command("cancel").argument(id),
            0,
        );
        return Ok(Question { ids: vec![id.to_owned()], ..question });
    }
    if action.verb == Verb::ReplaySome {
        let listing =
            Selection::new(name.clone(), Tab::Dead, &action.fields).load(view.servers()).await?;
        let (ids, reason) = listing.ids(action.fields.get("reason"));
        require(ids.first(), "dead message")?;
        let question = replay(ids.len() as u64, command("retry").for_each_id(&ids));
        return Ok(Question { ids, reason, ..question });
    }
    let count = action.queue(view.servers()).await?.counts().await?.dead;
    require((count > 0).then_some(()), "dead message")?;
    if action.verb == Verb::ReplayAll {
        return Ok(replay(count, command("retry")));
    }
    let dead = dead(count);
    let consequence = t!(view, "They cannot be brought back.", "删除后无法恢复。");
    Ok(Question::new(
        t!(view, "Delete {dead}?", "删除 {dead}？"),
        consequence,
        command("purge --dead"),
        count,
    ))
}

async fn about_retries(view: &View, action: &Action) -> Result<Question, Error> {
    let name = group_name(&action.fields)?;
    let command = Command::on_queue(view, "retry --delayed", &name);
    if action.verb == Verb::RunEarly {
        let ids = vec![action.fields.get("id").to_owned()];
        let question = t!(view, "Run this message now?", "立即运行这条消息？");
        let consequence =
            t!(view, "It does not run again at its time.", "到原定时间它不会再次运行。");
        let question = Question::new(question, consequence, command.for_each_id(&ids), 0);
        return Ok(Question { ids, ..question });
    }
    let consequence = t!(
        view,
        "Each attempt counts, so fix the cause first. Scheduled messages keep their times.",
        "每次尝试都会计数，请先排除原因。定时消息不受影响。"
    );
    if action.verb == Verb::RetryAll {
        let question = t!(view, "Retry all retrying messages now?", "立即重试所有等待重试的消息？");
        return Ok(Question::new(question, consequence, command, 0));
    }
    let listing = Selection::new(name, Tab::Retrying, &action.fields).load(view.servers()).await?;
    let (ids, reason) = listing.ids(action.fields.get("reason"));
    require(ids.first(), "retrying message")?;
    let count = view.count(ids.len(), "message", "条消息");
    let question = t!(view, "Retry {count} now?", "立即重试 {count}？");
    Ok(Question {
        question,
        consequence,
        command: command.for_each_id(&ids),
        expected: 0,
        ids,
        reason,
        inputs: None,
    })
}

fn about_schedule(view: &View, action: &Action) -> Question {
    let question = t!(view, "Run an extra tick now?", "立即额外执行一次？");
    let consequence = t!(
        view,
        "It starts after a running tick, and replaces no other.",
        "它会等正在执行的那次结束，且不替代任何一次计划的触发。"
    );
    let command = Command::on_engine(view, "cron trigger").argument(action.name());
    Question::new(question, consequence, command, 0)
}

async fn about_job(view: &View, action: &Action) -> Result<Question, Error> {
    let (_, status) = action.job(view.servers()).await?;
    let failed = view.count(status.failed, "failed task", "个失败的任务");
    let open = view.count(status.open + status.running, "unfinished task", "个未完成的任务");
    let results = view.count(status.done + status.failed, "result", "个结果");
    let (question, consequence, command, expected) = match action.verb {
        Verb::RetryJob => (
            t!(view, "Retry {failed}?", "重试 {failed}？"),
            t!(
                view,
                "They run again when a worker is there, and a halted job continues.",
                "有工作进程时它们会再次执行，已中止的作业也会继续。"
            ),
            "job retry",
            status.failed,
        ),
        Verb::CancelJob => (
            t!(view, "Cancel the job with {open}?", "取消此作业及其 {open}？"),
            t!(
                view,
                "The job cannot continue afterwards. Its results stay.",
                "取消后作业无法继续，已有的结果会保留。"
            ),
            "job cancel",
            status.id.into(),
        ),
        _ => (
            t!(
                view,
                "Delete the job with {results} and {open}?",
                "删除此作业及其 {results}和 {open}？"
            ),
            t!(view, "They cannot be brought back.", "删除后无法恢复。"),
            "job delete",
            status.id.into(),
        ),
    };
    Ok(Question::new(
        question,
        consequence,
        Command::on_engine(view, command).argument(action.name()),
        expected,
    ))
}

fn about_call(view: &View, action: &Action) -> Result<Question, Error> {
    let (operation, step) = action.call()?;
    let call = format!("{operation}:{step}");
    let command =
        |words| Command::on_engine(view, words).option("--call", &call).argument(action.name());
    let input = |name: &str, label: String| {
        html! {
            label {
                span { (label) } input name=(name) required[name != "result"] autocomplete="off";
            }
        }
    };
    let is_redirect = action.verb == Verb::RedirectSaga;
    let inputs = html! {
        (hidden(&["operation", "step"].map(|it| (it, action.fields.get(it)))))
        @if is_redirect {
            (input("to", t!(view, "New address", "新地址")))
        } @else {
            (input("reason", t!(view, "What was done instead", "已采取的替代措施")))
            @if operation == Operation::Do {
                (input("result", t!(view, "Its result as JSON, if any", "JSON 格式的结果（可选）")))
            }
        }
    };
    let question = if is_redirect {
        Question::new(
            t!(view, "Correct the address of {call}?", "更正 {call} 的地址？"),
            t!(view, "The new address gets the step's headers.", "新地址会收到该步骤的请求头。"),
            command("txn redirect").option("--to", "ADDRESS"),
            0,
        )
    } else {
        Question::new(
            t!(view, "Mark {call} as done by hand?", "将 {call} 标记为已人工完成？"),
            t!(view, "The transaction goes on without this call.", "事务将跳过此调用继续执行。"),
            command("txn settle").option("--reason", "TEXT"),
            0,
        )
    };
    Ok(Question { inputs: Some(inputs), ..question })
}

async fn about_other(view: &View, action: &Action) -> Result<Question, Error> {
    let name = action.name();
    let servers = view.servers();
    let on_saga = |command| Command::on_engine(view, command).argument(name);
    Ok(match action.verb {
        Verb::RetryOutbox => {
            let count = refused_rows(servers).await?;
            let rows = view.count(count, "refused row", "行被拒绝的记录");
            let consequence = t!(
                view,
                "The relays try those of all queues again.",
                "中继会重试所有队列中的这些记录。"
            );
            Question::new(
                t!(view, "Retry {rows}?", "重试 {rows}？"),
                consequence,
                Command::on_outbox(view, "retry"),
                count,
            )
        }
        Verb::CancelSaga => {
            let consequence = t!(
                view,
                "The coordinator undoes each started step that has an undo.",
                "协调者会撤销已经开始且带有撤销操作的步骤。"
            );
            Question::new(
                t!(view, "Cancel this transaction?", "取消此事务？"),
                consequence,
                on_saga("txn cancel"),
                0,
            )
        }
        Verb::ForgetSaga => {
            let consequence = t!(
                view,
                "If a client submits it again, it runs again.",
                "如果客户端再次提交，它会重新执行。"
            );
            Question::new(
                t!(view, "Delete the record of this transaction?", "删除此事务的记录？"),
                consequence,
                on_saga("txn delete"),
                0,
            )
        }
        _ => {
            let revision = key::load(servers, name).await?.revision;
            let key = line(name);
            let consequence = t!(
                view,
                "It is deleted only if it still has revision {revision}.",
                "仅当它的修订版本仍为 {revision} 时才会删除。"
            );
            let command = Command::on_key(view, "delete", name);
            Question::new(
                t!(view, "Delete the key {key}?", "删除键 {key}？"),
                consequence,
                command,
                revision,
            )
        }
    })
}
