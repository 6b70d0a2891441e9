//! Decides whether a response is encoded on a blocking thread.

use std::any::Any;

use althing_etcd_api::etcdserverpb as pb;
use pb::response_op::Response;
use prost::Message;

/// From this size in bytes, encoding takes longer than the thread switch.
const LARGE_BYTES_MIN: usize = 64 << 10;
/// A response with more items is not measured. That visits each item, and would delay heartbeats.
const MEASURED_ITEMS_MAX: usize = 8192;

pub(super) fn is_large(response: &(impl Message + 'static)) -> bool {
    count_items(response) > MEASURED_ITEMS_MAX || response.encoded_len() >= LARGE_BYTES_MIN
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
        for (count, expected) in [(MEASURED_ITEMS_MAX, false), (MEASURED_ITEMS_MAX + 1, true)] {
            let pairs = vec![KeyValue::default(); count];
            let events = vec![Event::default(); count];
            let range = pb::RangeResponse { kvs: pairs.clone(), ..Default::default() };
            let delete = pb::DeleteRangeResponse { prev_kvs: pairs, ..Default::default() };
            let found = [
                is_large(&range),
                is_large(&delete),
                is_large(&txn(Response::ResponseRange(range))),
                is_large(&txn(Response::ResponseTxn(txn(Response::ResponseDeleteRange(delete))))),
                is_large(&pb::WatchResponse { events, ..Default::default() }),
            ];
            assert_eq!(found, [expected; 5]);
        }
    }

    #[test]
    fn one_large_value_makes_a_response_large() {
        let pair = KeyValue { value: vec![0; LARGE_BYTES_MIN].into(), ..Default::default() };
        assert!(is_large(&pb::RangeResponse { kvs: vec![pair], ..Default::default() }));
    }
}
