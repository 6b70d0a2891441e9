//! What an operator does to the queues while the faults last.

use std::time::Duration;

use althing::Error;
use althing::queue::{Queue, Stage};
use futures_util::TryStreamExt as _;
use tokio::time::sleep;

use super::plan::{PLAN, QueuePlan};
use super::{DELETED_BY_OPERATOR, LOWEST_ATTEMPTS, RECEIVED_BY_OPERATOR, queue};
use crate::mix::{Dice, Switch};
use crate::network::Connection;
use crate::{driver, world};

const ACTIONS: [Switch; 6] = [
    Switch::OperatorPauses,
    Switch::OperatorPurges,
    Switch::OperatorReceives,
    Switch::OperatorCancels,
    Switch::OperatorRetries,
    Switch::OperatorSetsPolicy,
];

pub(super) fn start() {
    for action in ACTIONS {
        world::now_and_then(action, move |mut dice| async move {
            let plan = dice.pick(&PLAN.queues);
            world::expect_no_fault(act(action, plan, dice).await);
        });
    }
}

async fn act(action: Switch, plan: &QueuePlan, mut dice: Dice) -> Result<(), Error> {
    let queue = queue(plan);
    if !queue.exists().await? {
        return Ok(());
    }
    let note = |event: &str| {
        world::meet(action);
        world::note("operator", format_args!("{event} in {}", plan.name));
    };

    match action {
        Switch::OperatorPauses => {
            note("pauses the work");
            queue.pause().await?;
            sleep(world::fault_length(&mut dice)).await;
            world::note("operator", format_args!("resumes the work in {}", plan.name));
            queue.resume().await?;
        }
        Switch::OperatorPurges => {
            let ids = unfinished_ids(&queue).await?;
            note(&format!("purges {ids:?}"));
            DELETED_BY_OPERATOR.lock().extend(ids);
            queue.purge().await?;
        }
        Switch::OperatorCancels => {
            let ids = unfinished_ids(&queue).await?;
            if !ids.is_empty() {
                let id = dice.pick(&ids);
                note(&format!("cancels {id}"));
                DELETED_BY_OPERATOR.lock().insert(id.clone());
                queue.cancel(id).await?;
            }
        }
        Switch::OperatorReceives => {
            // The ledger records what its consumer does.
            let queue = driver::connect_through(Connection::direct()).queue(plan.name);
            if let Some(id) = receive_one(&queue).await? {
                note(&format!("receives {id}"));
                RECEIVED_BY_OPERATOR.lock().insert(id);
            }
        }
        Switch::OperatorRetries => {
            if queue.counts().await?.dead > 0 {
                note("replays the dead");
                queue.replay().await?;
            }
        }
        _ => {
            let attempts = dice.between(1, 5);
            note(&format!("allows {attempts} attempts"));
            let earlier = LOWEST_ATTEMPTS.lock().get(plan.name).copied().or(plan.policy.attempts);
            LOWEST_ATTEMPTS.lock().insert(plan.name, attempts.min(earlier.unwrap_or(attempts)));
            queue.set_policy(plan.policy.attempts(attempts)).await?;
        }
    }
    Ok(())
}

/// Does what `althing queue receive` does, and returns the ID.
pub(crate) async fn receive_one(queue: &Queue) -> Result<Option<String>, Error> {
    let consumer =
        queue.consumer().attempts(u32::MAX).follow_policy(false).prefetch(1).start().await?;
    let mut id = None;
    if let Some(delivery) = consumer.receive_within(Duration::from_millis(500)).await? {
        id.clone_from(&delivery.message().id);
        // Another action of the operator can have deleted it.
        let _ = delivery.done().await;
    }
    consumer.close().await;
    Ok(id)
}

async fn unfinished_ids(queue: &Queue) -> Result<Vec<String>, Error> {
    let mut ids = Vec::new();
    for stage in [Stage::Delayed, Stage::Ready, Stage::Leased] {
        let page: Vec<_> = queue.peek(stage).try_collect().await?;
        ids.extend(page.into_iter().filter_map(|peeked| peeked.message.id));
    }
    Ok(ids)
}
