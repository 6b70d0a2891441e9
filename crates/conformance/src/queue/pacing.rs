//! What engines do with times that the comparison with the model cannot see: turns and delays.

use std::time::Duration;

use althing::queue::engine::{ClaimOptions, ConsumerSettings, Pace};
use althing::queue::{Counts, Feature, Message, Stage};

use super::{Context, receive, send, start};
use crate::eventually;
use crate::suite::does_not_apply;

const HOUR: Duration = Duration::from_secs(3600);

pub(super) async fn each_early_claim_is_sent_to_a_later_turn(context: Context) {
    const INTERVAL: Duration = Duration::from_millis(500);
    if !context.supports(Feature::Control) {
        does_not_apply("the engine refuses the feature");
    }
    let althing = context.connect().await;
    send(&althing.queue(context.name), [""; 200]).await;

    let settings =
        ConsumerSettings { lease: HOUR, attempts_max: 1, prefetch_max: 9, retention: HOUR };
    let queues = althing.engine().queues().await.expect("the queues open");
    let group = context.name.parse().expect("a name");
    let consumer = queues.subscribe(&group, &settings).await.expect("it starts");
    let mut options = ClaimOptions::new(&settings);
    options.pace = Some(Pace::new((1, INTERVAL), None));

    let claim = async || {
        let claimed = consumer.claim_with(9, Duration::ZERO, options).await.expect("a reply");
        assert_eq!(claimed.len(), usize::from(consumer.next_turn().is_none()));
        consumer.next_turn()
    };
    // On a busy machine, a turn can come between two claims.
    eventually("two claims get different turns", async || {
        let turns = [claim().await, claim().await, claim().await];
        let is_spread =
            matches!(turns, [None, Some(one), Some(other)] if other > one + INTERVAL / 2);
        if !is_spread {
            tokio::time::sleep(5 * INTERVAL).await;
        }
        is_spread
    })
    .await;
}

pub(super) async fn counts_and_retries_are_exact_beside_many_scheduled_messages(context: Context) {
    if !context.supports(Feature::Peek) {
        does_not_apply("the engine refuses the feature");
    }
    let queue = context.queue().await;
    send(&queue, vec![Message::new("scheduled").delay(HOUR); 1100]).await;
    send(&queue, ["retry", "postponed", "held", "ready"]).await;

    let consumer = start(queue.consumer().prefetch(1)).await;
    receive(&consumer).await.retry_after(2 * HOUR, "busy").await.expect("it is held");
    receive(&consumer).await.postpone(2 * HOUR, "not yet").await.expect("it is held");
    let _held = receive(&consumer).await;
    let counts = |ready, delayed| Counts { ready, delayed, leased: 1, ..Counts::default() };
    context.expect_counts(&queue, counts(1, 1102)).await;

    let retries = queue.sample_retries(9).await.expect("they are listed");
    assert_eq!(Vec::from_iter(retries.iter().map(|retry| &retry.message.body[..])), [b"retry"]);
    assert_eq!(queue.hasten_retries().await.expect("a reply"), 2);
    assert_eq!(queue.peek_page(Stage::Ready, None, 9).await.expect("they are listed").len(), 3);

    send(&queue, vec!["ready"; 1000]).await;
    context.expect_counts(&queue, counts(1003, 1100)).await;
}
