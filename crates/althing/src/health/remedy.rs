//! What to do about each problem, for a reader who has no manual at hand.

use super::Problem;

impl Problem {
    /// Returns the next step in one line. `NAME` stands for the name in the finding.
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::WritesBlocked => "name the primary, make room, or end the session in the cause",
            Self::Unreadable => "repair the engine or the login",
            Self::UnsafeSetting => "change the setting that the cause names",
            Self::WorkerErrors => "repair the engine or the workers' rights; their logs have more",
            Self::Incomplete => "delete finished jobs",
            Self::Unchecked => "the cause says what is left out",
            Self::Unused => "check that --engine names your application's store",

            Self::NoLeader | Self::NodeDown => {
                "`althing server status` shows which nodes are down; start them"
            }
            Self::NoSpace | Self::LowSpace => {
                "delete keys and run `althing server compact`, or raise --quota; then \
                 `althing server alarm clear`"
            }
            Self::Corrupt => {
                "stop the member in `althing server alarm list`, keep its data folder, and replace \
                 that member"
            }
            Self::NodeBehind => "check the disk and the network of that node",

            Self::QueueFailing => {
                "fix the cause; `althing queue pause NAME` saves the remaining attempts meanwhile"
            }
            Self::DeadMessages => {
                "`althing queue failed NAME` lists them; after the fix, `althing queue retry NAME`"
            }
            Self::FailuresDeleted => "fix the cause, and send the deleted messages again",
            Self::UnknownTask => "deploy workers that have this task",
            Self::NoWorker => {
                "start a worker, or allow the wait: `althing queue policy NAME --max-wait TIME`"
            }
            Self::Backlog | Self::Expiring => {
                "add workers, or raise the limit that `althing queue show NAME` has"
            }
            Self::QueuePaused => "`althing queue resume NAME`",
            Self::Postponed => "`althing queue peek NAME` shows the messages",
            Self::Starved => "send the updates with --max-delay",
            Self::LongAttempt | Self::LongTick => {
                "restart that worker if it hangs, and give the work a time limit"
            }

            Self::JobFailed | Self::JobHalted => {
                "`althing job failed NAME` has the reasons; after the fix, `althing job retry NAME`"
            }
            Self::MissingResults => "run it with `--replace`, or `althing job delete NAME`",
            Self::JobBlocked => "`althing job list` shows the other job; retry its failed tasks",
            Self::JobStalled => "start `althing work`, or give it up: `althing job delete NAME`",

            Self::TickFailed => "fix the cause, and run `althing cron trigger NAME`",
            Self::TickOverdue => "`althing cron show NAME` has the tick that holds it up",
            Self::NoScheduler => "start its process, or remove it: `althing cron delete NAME`",
            Self::SchedulePaused => "`althing cron resume NAME`",

            Self::LongWait => "`althing lock show NAME` has the holder; stop it if it hangs",
            Self::NoSource => "start `althing share` again with the same content",
            Self::RelayStalled => "start `althing outbox relay`, or read its log; no row is lost",
            Self::RefusedRows => {
                "`althing outbox list` has the reasons; correct the rows, and `althing outbox \
                 retry`"
            }

            Self::NoCoordinator => "start `althing txn serve`",
            Self::SagaFailing | Self::LongSaga => {
                "`althing txn show ID` has the call that fails; repair that service"
            }
            Self::CoordinatorPaused => "`althing queue resume althing.saga-turns`",
            Self::CoordinatorStalled => {
                "read the coordinators' logs; raise --slots, or start another"
            }
            Self::OpenApi => "start `althing txn serve` with --token-file",
            Self::InDoubt => {
                "restart the application, or run `althing txn sweep` with its decision log"
            }
        }
    }
}
