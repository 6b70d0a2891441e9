//! The kinds of actions, and their words.

use crate::section::Section;
use crate::view::View;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Replay,
    /// Replays the dead messages with one reason, or those that a search has found.
    ReplaySome,
    ReplayAll,
    /// Ends the wait of one delayed message.
    RetryNow,
    /// Like [`Self::ReplaySome`], for retrying messages.
    RetrySome,
    RetryAll,
    /// Like [`Self::RetryNow`], for a scheduled message.
    RunEarly,
    RunNow,
    PurgeDead,
    Cancel,
    Pause,
    Resume,
    RetryJob,
    CancelJob,
    DeleteJob,
    RetryOutbox,
    RetrySaga,
    RedirectSaga,
    SettleSaga,
    CancelSaga,
    ForgetSaga,
    SaveKey,
    DeleteKey,
}

/// Each verb with its word in forms and in the log, its section, and its labels.
const VERBS: [(Verb, &str, Section, &str, &str); 23] = [
    (Verb::Replay, "replay", Section::QUEUES, "Replay", "重放"),
    (Verb::ReplaySome, "replay-some", Section::QUEUES, "Replay these", "重放这些"),
    (Verb::ReplayAll, "replay-all", Section::QUEUES, "Replay all", "全部重放"),
    (Verb::RetryNow, "retry-now", Section::QUEUES, "Retry now", "立即重试"),
    (Verb::RetrySome, "retry-some", Section::QUEUES, "Retry these now", "立即重试这些"),
    (Verb::RetryAll, "retry-all", Section::QUEUES, "Retry all now", "全部立即重试"),
    (Verb::RunEarly, "run-early", Section::QUEUES, "Run now", "立即运行"),
    (Verb::RunNow, "run-now", Section::SCHEDULES, "Run now", "立即运行"),
    (Verb::PurgeDead, "purge-dead", Section::QUEUES, "Purge dead", "清空死信"),
    (Verb::Cancel, "cancel", Section::QUEUES, "Cancel", "取消"),
    (Verb::Pause, "pause", Section::QUEUES, "Pause the queue", "暂停队列"),
    (Verb::Resume, "resume", Section::QUEUES, "Resume", "恢复队列"),
    (Verb::RetryJob, "retry-job", Section::JOBS, "Retry", "重试"),
    (Verb::CancelJob, "cancel-job", Section::JOBS, "Cancel the job", "取消作业"),
    (Verb::DeleteJob, "delete-job", Section::JOBS, "Delete the job", "删除作业"),
    (Verb::RetryOutbox, "retry-outbox", Section::OUTBOX, "Retry", "重试"),
    (Verb::RetrySaga, "retry-saga", Section::SAGAS, "Retry now", "立即重试"),
    (Verb::RedirectSaga, "redirect-saga", Section::SAGAS, "Correct the address", "更正地址"),
    (Verb::SettleSaga, "settle-saga", Section::SAGAS, "Settle by hand", "人工了结"),
    (Verb::CancelSaga, "cancel-saga", Section::SAGAS, "Cancel and undo", "取消并撤销"),
    (Verb::ForgetSaga, "forget-saga", Section::SAGAS, "Forget", "删除记录"),
    (Verb::SaveKey, "save-key", Section::KEYS, "Save", "保存"),
    (Verb::DeleteKey, "delete-key", Section::KEYS, "Delete", "删除"),
];

impl Verb {
    pub(super) fn parse(word: &str) -> Option<Self> {
        VERBS.iter().find(|it| it.1 == word).map(|it| it.0)
    }

    pub(crate) fn word(self) -> &'static str {
        self.row().1
    }

    pub(super) fn section(self) -> Section {
        self.row().2
    }

    pub(crate) fn label(self, view: &View) -> &'static str {
        view.language.pick(self.row().3, self.row().4)
    }

    /// Returns whether one click performs it.
    pub(super) const fn is_immediate(self) -> bool {
        matches!(
            self,
            Self::Replay
                | Self::RetryNow
                | Self::Pause
                | Self::Resume
                | Self::RetrySaga
                | Self::SaveKey
        )
    }

    /// Returns whether it deletes for good, so that the viewer must type the name.
    pub(super) const fn needs_name(self) -> bool {
        matches!(self, Self::PurgeDead | Self::DeleteJob | Self::ForgetSaga | Self::DeleteKey)
    }

    /// Says what it has done to `count` things.
    pub(super) fn done(self, view: &View, count: u64) -> String {
        let messages = view.count(count, "message", "条消息");
        let tasks = view.count(count, "task", "个任务");
        let rows = view.count(count, "row", "行");
        match self {
            Self::Replay | Self::ReplaySome | Self::ReplayAll => {
                t!(view, "Replayed {messages}", "已重放 {messages}")
            }
            Self::PurgeDead | Self::Cancel => t!(view, "Deleted {messages}", "已删除 {messages}"),
            Self::RetryNow | Self::RetrySome | Self::RetryAll | Self::RunEarly => {
                t!(view, "Made {messages} ready", "已使 {messages}就绪")
            }
            Self::RunNow => t!(view, "Asked for an extra tick", "已请求额外执行一次"),
            Self::Pause => t!(view, "Paused the queue", "已暂停队列"),
            Self::Resume => t!(view, "Resumed the queue", "已恢复队列"),
            Self::RetryJob => t!(view, "Reopened {tasks}", "已重新开放 {tasks}"),
            Self::CancelJob => t!(view, "Cancelled the job", "已取消作业"),
            Self::DeleteJob => t!(view, "Deleted the job", "已删除作业"),
            Self::RetryOutbox => {
                t!(view, "Offered {rows} to the relays", "已将 {rows}重新交给中继")
            }
            Self::RetrySaga => t!(view, "Asked for another attempt", "已请求再次尝试"),
            Self::RedirectSaga => t!(view, "Corrected the address", "已更正地址"),
            Self::SettleSaga => t!(view, "Settled the call", "已了结该调用"),
            Self::CancelSaga => t!(view, "Cancelled the transaction", "已取消事务"),
            Self::ForgetSaga => t!(view, "Deleted the record", "已删除记录"),
            Self::SaveKey => t!(view, "Saved the key", "已保存键"),
            Self::DeleteKey => t!(view, "Deleted the key", "已删除键"),
        }
    }

    fn row(self) -> &'static (Self, &'static str, Section, &'static str, &'static str) {
        VERBS.iter().find(|it| it.0 == self).expect("each verb has a row")
    }
}
