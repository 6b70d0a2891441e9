//! Compares every field of every key of a copy with the running etcd.

use althing_etcd_api::etcdserverpb::RangeRequest;
use althing_etcd_api::etcdserverpb::kv_client::KvClient;
use althing_etcd_api::mvccpb;
use althing_keyspace::{Imported, KeyValue};

use super::follow::SLOW_CALL_TIMEOUT;
use crate::client::{Client, Effect, RESPONSE_BYTES_MAX};
use crate::failure::{Failure, Kind};
use crate::output::{Progress, printable};

/// Approximate size of a page in bytes.
const PAGE_SIZE: usize = 4 << 20;
/// Approximate size of a pair in a response without its key and value, in bytes.
const PAIR_OVERHEAD: usize = 64;

/// Fails unless etcd has exactly the keys of `copy` at the copy's revision.
///
/// The copy's keys bound the pages. With a limit instead, etcd would count all later keys for each.
pub(super) async fn compare(client: &Client, copy: &Imported) -> Result<(), Failure> {
    let client = client.with_timeout_of_at_least(SLOW_CALL_TIMEOUT);
    let _progress = Progress::spin("comparing the keys");
    let snapshot = copy.keyspace.snapshot();
    let mut ours = snapshot.current().peekable();
    let mut start = vec![0];
    loop {
        let mut page = Vec::new();
        let mut size = 0;
        while let Some(pair) = ours.next_if(|_| size < PAGE_SIZE) {
            size += PAIR_OVERHEAD + pair.key.len() + pair.value.len();
            page.push(pair);
        }
        let end = ours.peek().map_or_else(|| vec![0], |next| next.key.as_bytes().to_vec());
        let key = start.into();
        let range_end = end.clone().into();
        let revision = snapshot.revision();
        let request = &RangeRequest { key, range_end, revision, ..Default::default() };
        let read = |channel| async move {
            let stub = KvClient::new(channel);
            stub.max_decoding_message_size(RESPONSE_BYTES_MAX).range(request.clone()).await
        };
        let theirs = client.call(Effect::Read, read).await?.kvs;
        if let Some(key) = first_difference(&page, &theirs, copy) {
            let message = format!("the copy differs from etcd at key `{}`", printable(key));
            return Err(Failure::new(Kind::CompareFailed, message)
                .hint("check with `etcdctl endpoint hashkv --cluster` that the members agree"));
        }
        if ours.peek().is_none() {
            return Ok(());
        }
        start = end;
    }
}

fn first_difference<'a>(
    ours: &'a [KeyValue],
    theirs: &'a [mvccpb::KeyValue],
    copy: &Imported,
) -> Option<&'a [u8]> {
    let is_equal = |(ours, theirs): &(&KeyValue, &mvccpb::KeyValue)| {
        (ours.key.as_bytes(), ours.value.as_bytes()) == (&theirs.key, &theirs.value)
            && (ours.create_revision, ours.mod_revision, ours.version)
                == (theirs.create_revision, theirs.mod_revision, theirs.version)
            && (ours.lease == theirs.lease || copy.detached.binary_search(&ours.key).is_ok())
    };
    let equal = ours.iter().zip(theirs).take_while(is_equal).count();
    let ours = ours.get(equal).map(|pair| pair.key.as_bytes());
    ours.into_iter().chain(theirs.get(equal).map(|pair| &pair.key[..])).min()
}

#[cfg(test)]
mod tests {
    use althing_etcd_file::stored_write;
    use althing_keyspace::Keyspace;

    use super::*;

    #[test]
    fn a_changed_field_and_a_missing_or_extra_key_are_differences() {
        let pair = |key: &'static str| mvccpb::KeyValue { key: key.into(), ..Default::default() };
        let ours = ["a", "c"].map(|key| stored_write(&pair(key), 0, false).kv);
        let copy = Imported { keyspace: Keyspace::new(), detached: Vec::new() };
        for (theirs, expected) in [
            (vec![pair("a"), pair("c")], None),
            (vec![pair("a")], Some("c")),
            (vec![pair("a"), pair("b"), pair("c")], Some("b")),
            (vec![pair("a"), mvccpb::KeyValue { lease: 1, ..pair("c") }], Some("c")),
            (vec![mvccpb::KeyValue { version: 1, ..pair("a") }, pair("c")], Some("a")),
        ] {
            assert_eq!(first_difference(&ours, &theirs, &copy), expected.map(str::as_bytes));
        }
    }
}
