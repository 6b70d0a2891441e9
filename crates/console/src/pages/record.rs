//! The record of a task or a flow.

use althing::tasks::{State, Status, Submitted};
use althing::{AsClient as _, Error, ErrorKind};
use maud::{Html, html};

use crate::html::format::{Body, or_dash, quoted};
use crate::html::parts::{self, Tone, badge};
use crate::servers::Servers;
use crate::view::View;

/// Returns the status of each submission with this ID.
pub(super) async fn load(servers: &Servers, id: &str) -> Result<Vec<Status>, Error> {
    let althing = servers.health.althing().await?;
    let submissions = match Submitted::find_all(althing.as_client(), id).await {
        Err(error) if matches!(error.kind(), ErrorKind::Input | ErrorKind::Unsupported) => {
            Vec::new()
        }
        found => found?,
    };

    let mut statuses = Vec::new();
    for submitted in submissions {
        statuses.push(submitted.status().await?);
    }
    Ok(statuses)
}

pub(super) fn show(view: &View, status: &Status) -> Html {
    let time = |time: Option<_>| or_dash(time.map(|time| view.time(time)));
    let facts = [
        (t!(view, "State", "状态"), state(view, status.state)),
        (t!(view, "Sent", "发送时间"), time(status.sent)),
        (t!(view, "Ended", "结束时间"), time(status.ended)),
        (
            t!(view, "Progress", "进度"),
            or_dash(status.progress.as_ref().map(|json| quoted(json.get()))),
        ),
    ];
    html! {
        @match &status.task {
            Some(task) => h2 { (t!(view, "Task", "任务")) " " (quoted(task)) },
            None => h2 { (t!(view, "Flow", "流程")) },
        }
        (parts::facts(&facts))
        @if let Some(failure) = &status.failure {
            h3 { (t!(view, "Error", "错误")) }
            @let detail = failure.detail.as_deref().unwrap_or_default();
            (Body::new(format!("{}\n{detail}", failure.reason).trim_end().as_bytes()).show(view))
        }
        @if let Some(value) = &status.value {
            h3 { (t!(view, "Result", "结果")) }
            (Body::new(value.json.get().as_bytes()).show(view))
        }
    }
}

fn state(view: &View, state: State) -> Html {
    match state {
        State::Waiting => badge(Tone::Active, t!(view, "Waiting", "等待中")),
        State::Running => badge(Tone::Active, t!(view, "Running", "运行中")),
        State::Done => badge(Tone::Good, t!(view, "Done", "已完成")),
        State::Failed => badge(Tone::Bad, t!(view, "Failed", "已失败")),
        State::Cancelled => badge(Tone::Warm, t!(view, "Cancelled", "已取消")),
        State::Expired => badge(Tone::Warm, t!(view, "Expired", "已过期")),
        _ => badge(Tone::Warm, t!(view, "Unknown", "未知")),
    }
}
