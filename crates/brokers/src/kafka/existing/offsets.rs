//! The offsets of a group on all partitions of its topic.

use std::time::Duration;

use althing_engine_api::{Error, clock};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::{Offset, TopicPartitionList};

use super::progress::Progress;
use crate::broker::TIMEOUT;
use crate::kafka::client::Listener;
use crate::kafka::failure::failed;

/// The name of a topic, and the number of its partitions.
type Topic<'a> = (&'a str, i32);

/// Returns the number of records that the group has not finished.
pub(super) fn lag(
    consumer: &BaseConsumer<Listener>,
    topic: Topic<'_>,
    starts_at_end: bool,
) -> Result<u64, Error> {
    let committed = committed(consumer, topic).map_err(failed)?;
    if starts_at_end && is_new(&committed) {
        return Ok(0);
    }
    let firsts = edges(consumer, topic, Offset::Beginning).map_err(failed)?;
    let ends = edges(consumer, topic, Offset::End).map_err(failed)?;
    let offset = |list: &TopicPartitionList, partition| {
        let found = list.find_partition(topic.0, partition);
        found.expect("the lists have the same partitions").offset().to_raw().unwrap_or(0)
    };
    let unread = committed.elements().into_iter().map(|commit| {
        let [floor, first, end] =
            [&committed, &firsts, &ends].map(|list| offset(list, commit.partition()));
        Progress::restore(floor, commit.metadata()).unread(first..end)
    });
    Ok(unread.sum())
}

/// Commits the end of every partition if the group has no offset on any.
///
/// librdkafka's `auto.offset.reset=latest` would skip records again at each start until one is
/// finished, on each added partition, and after retention has passed the group.
pub(super) fn start_new_group_at_end<C: ConsumerContext>(
    member: &BaseConsumer<C>,
    name: &str,
) -> KafkaResult<()> {
    let metadata = member.fetch_metadata(Some(name), TIMEOUT / 2)?;
    let count = metadata.topics().first().map_or(0, |topic| topic.partitions().len());
    if count == 0 {
        return Err(KafkaError::Global(Code::UnknownTopicOrPartition));
    }
    let topic = (name, count as i32);
    if is_new(&checked(member.committed_offsets(all(topic, Offset::Invalid)?, TIMEOUT / 2))?) {
        member.commit(&edges(member, topic, Offset::End)?, CommitMode::Sync)?;
    }
    Ok(())
}

fn committed(
    consumer: &BaseConsumer<Listener>,
    topic: Topic<'_>,
) -> KafkaResult<TopicPartitionList> {
    let start = clock::now();
    let mut wait = Duration::from_millis(500);
    loop {
        let error = match consumer.committed_offsets(all(topic, Offset::Invalid)?, wait) {
            Err(error) if clock::since(start) + wait < TIMEOUT => error,
            result => return checked(result),
        };
        // Without a right on the group, the request only times out. The cause is an event.
        let events = std::iter::from_fn(|| consumer.poll(Duration::from_millis(10))?.err());
        let mut errors = [error].into_iter().chain(events.take(100));
        if let Some(error) = errors.find(|error| !failed(error.clone()).is_transient()) {
            return Err(error);
        }
        wait *= 2;
    }
}

fn is_new(committed: &TopicPartitionList) -> bool {
    !committed.elements().iter().any(|it| matches!(it.offset(), Offset::Offset(_)))
}

fn edges<C: ConsumerContext>(
    consumer: &BaseConsumer<C>,
    topic: Topic<'_>,
    edge: Offset,
) -> KafkaResult<TopicPartitionList> {
    checked(consumer.offsets_for_times(all(topic, edge)?, TIMEOUT))
}

fn all((name, partitions): Topic<'_>, offset: Offset) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    list.add_partition_range(name, 0, partitions - 1);
    list.set_all_offsets(offset).map(|()| list)
}

/// Fails if the request has failed for any partition.
fn checked(list: KafkaResult<TopicPartitionList>) -> KafkaResult<TopicPartitionList> {
    let list = list?;
    list.elements().iter().try_for_each(|it| it.error())?;
    Ok(list)
}
