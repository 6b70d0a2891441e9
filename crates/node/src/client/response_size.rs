//! Decides whether a response is encoded on a blocking thread.

use std::any::Any;

use althing_etcd_api::etcdserverpb as pb;
use pb::response_op::Response;
use prost::Message;

/// From this size in bytes, encoding takes longer than the thread switch.
const LARGE_BYTES_MIN: usize = 64 << 10;
/// Encoding this many items takes about a millisecond.
const INLINE_ITEMS_MAX: usize = 8192;

pub(super) fn is_large(response: &(impl Message + 'static)) -> bool {
    has_many_items(response) || response.encoded_len() >= LARGE_BYTES_MIN
}

/// Returns whether even measuring the response, which visits each item, would delay heartbeats.
pub(super) fn has_many_items(response: &(impl Message + 'static)) -> bool {
    count_items(response) > INLINE_ITEMS_MAX
}

/// Returns the length of the response's lists that grow with the keyspace.
fn count_items(response: &dyn Any) -> usize {
    if let Some(pb::RangeResponse { kvs, .. }) = response.downcast_ref() {
        kvs.len()
    } else if let Some(pb::DeleteRangeResponse { prev_kvs, .. }) = response.downcast_ref() {
        prev_kvs.len()
    } else if let Some(pb::TxnResponse { responses, .. }) = response.downcast_ref() {
        responses.iter().map(count_items_of_operation).sum()
    } else if let Some(pb::WatchResponse { events, .. }) = response.downcast_ref() {
        events.len()
    } else if let Some(pb::LeaseTimeToLiveResponse { keys, .. }) = response.downcast_ref() {
        keys.len()
    } else if let Some(pb::LeaseLeasesResponse { leases, .. }) = response.downcast_ref() {
        leases.len()
    } else {
        0
    }
}

fn count_items_of_operation(operation: &pb::ResponseOp) -> usize {
    match &operation.response {
        Some(Response::ResponseRange(range)) => count_items(range),
        Some(Response::ResponseDeleteRange(delete)) => count_items(delete),
        Some(Response::ResponseTxn(txn)) => count_items(txn),
        Some(Response::ResponsePut(_)) | None => 0,
    }
}

#[cfg(test)]
mod tests {
    use althing_etcd_api::mvccpb::{Event, KeyValue};

    use super::*;

    fn txn(response: Response) -> pb::TxnResponse {
        let responses = vec![pb::ResponseOp { response: Some(response) }];
        pb::TxnResponse { responses, ..Default::default() }
    }

    /// An empty item has two bytes, so only the count can make these responses large.
    #[test]
    fn a_response_with_many_items_is_large_without_being_measured() {
        for (count, expected) in [(INLINE_ITEMS_MAX, false), (INLINE_ITEMS_MAX + 1, true)] {
            let pairs = vec![KeyValue::default(); count];
            let events = vec![Event::default(); count];
            let keys = vec![bytes::Bytes::new(); count];
            let leases = vec![pb::LeaseStatus::default(); count];
            let range = pb::RangeResponse { kvs: pairs.clone(), ..Default::default() };
            let delete = pb::DeleteRangeResponse { prev_kvs: pairs, ..Default::default() };
            let found = [
                is_large(&range),
                is_large(&delete),
                is_large(&txn(Response::ResponseRange(range))),
                is_large(&txn(Response::ResponseTxn(txn(Response::ResponseDeleteRange(delete))))),
                is_large(&pb::WatchResponse { events, ..Default::default() }),
                is_large(&pb::LeaseTimeToLiveResponse { keys, ..Default::default() }),
                is_large(&pb::LeaseLeasesResponse { leases, ..Default::default() }),
            ];
            assert_eq!(found, [expected; 7]);
        }
    }

    #[test]
    fn one_large_value_makes_a_response_large() {
        let pair = KeyValue { value: vec![0; LARGE_BYTES_MIN].into(), ..Default::default() };
        assert!(is_large(&pb::RangeResponse { kvs: vec![pair], ..Default::default() }));
    }
}
