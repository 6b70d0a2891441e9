//! Cases for the KV service.

use althing_etcd_api::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::kv_client::KvClient;
use pb::request_op::Request;

use crate::compatibility::Recorder;

fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    }
}

fn range(key: &str, range_end: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        ..Default::default()
    }
}

fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

pub(crate) async fn record(recorder: &mut Recorder) {
    let mut kv = KvClient::new(recorder.channel());
    puts(recorder, &mut kv).await;
    ranges(recorder, &mut kv).await;
    deletes(recorder, &mut kv).await;
    txns(recorder, &mut kv).await;
    compactions(recorder, &mut kv).await;
}

async fn puts(recorder: &mut Recorder, kv: &mut KvClient<tonic::transport::Channel>) {
    const CALL: &str = "KV.Put";
    recorder.response(CALL, "a new key", kv.put(put("a", "1")).await);
    let request = pb::PutRequest { prev_kv: true, ..put("a", "2") };
    recorder.response(CALL, "with prev_kv", kv.put(request).await);
    recorder.response(CALL, "no key", kv.put(put("", "1")).await);
    let request = pb::PutRequest { ignore_value: true, ..put("a", "") };
    recorder.response(CALL, "keeping the value", kv.put(request).await);
    let request = pb::PutRequest { ignore_value: true, ..put("a", "3") };
    recorder.response(CALL, "keeping the value and giving one", kv.put(request).await);
    let request = pb::PutRequest { ignore_value: true, ..put("absent", "") };
    recorder.response(CALL, "keeping the value of no key", kv.put(request).await);
    let request = pb::PutRequest { ignore_lease: true, lease: 1, ..put("a", "3") };
    recorder.response(CALL, "keeping the lease and giving one", kv.put(request).await);
    let request = pb::PutRequest { lease: 404, ..put("a", "3") };
    recorder.response(CALL, "an unknown lease", kv.put(request).await);
    let request = put("large", &"x".repeat(1_600_000));
    recorder.response(CALL, "larger than a request may be", kv.put(request).await);
    for key in ["b", "c", "d"] {
        recorder.response(CALL, "some more", kv.put(put(key, key)).await);
    }
}

async fn ranges(recorder: &mut Recorder, kv: &mut KvClient<tonic::transport::Channel>) {
    use pb::range_request::{SortOrder, SortTarget};
    const CALL: &str = "KV.Range";
    let mut record = async |case, request| recorder.response(CALL, case, kv.range(request).await);
    record("one key", range("a", "")).await;
    record("a key that is not there", range("absent", "")).await;
    record("no key", range("", "")).await;
    record("a range", range("a", "c")).await;
    record("everything from a key on", range("b", "\0")).await;
    record("a range that ends before it begins", range("c", "a")).await;
    record("a limit", pb::RangeRequest { limit: 2, ..range("a", "\0") }).await;
    record("a limit of less than none", pb::RangeRequest { limit: -1, ..range("a", "\0") }).await;
    record("keys only", pb::RangeRequest { keys_only: true, ..range("a", "\0") }).await;
    record("the count only", pb::RangeRequest { count_only: true, ..range("a", "\0") }).await;
    record("the past", pb::RangeRequest { revision: 2, ..range("a", "\0") }).await;
    record("the future", pb::RangeRequest { revision: 1000, ..range("a", "\0") }).await;
    let sort_order = SortOrder::Descend.into();
    let sort_target = SortTarget::Mod.into();
    record("sorted", pb::RangeRequest { sort_order, sort_target, ..range("a", "\0") }).await;
    record("bounds", pb::RangeRequest { min_mod_revision: 5, ..range("a", "\0") }).await;
    record("serializable", pb::RangeRequest { serializable: true, ..range("a", "") }).await;
}

async fn deletes(recorder: &mut Recorder, kv: &mut KvClient<tonic::transport::Channel>) {
    const CALL: &str = "KV.DeleteRange";
    let delete = |key: &str, range_end: &str| pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        prev_kv: true,
    };
    let mut record =
        async |case, request| recorder.response(CALL, case, kv.delete_range(request).await);
    record("a key that is not there", delete("absent", "")).await;
    record("no key", delete("", "")).await;
    record("one key", delete("d", "")).await;
    record("a range", delete("b", "d")).await;
}

async fn txns(recorder: &mut Recorder, kv: &mut KvClient<tonic::transport::Channel>) {
    const CALL: &str = "KV.Txn";
    let holds = pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Value.into(),
        key: "a".into(),
        target_union: Some(TargetUnion::Value("2".into())),
        ..Default::default()
    };
    let write = |key: &str| operation(Request::RequestPut(put(key, "t")));
    let read = |key: &str| operation(Request::RequestRange(range(key, "")));
    let mut record = async |case, request| recorder.response(CALL, case, kv.txn(request).await);
    let both = pb::TxnRequest {
        compare: vec![holds.clone()],
        success: vec![write("x"), read("x"), read("a")],
        failure: vec![read("a")],
    };
    record("a comparison that holds", both.clone()).await;
    let inner = operation(Request::RequestTxn(both.clone()));
    let nested = pb::TxnRequest { success: vec![inner, read("x")], ..Default::default() };
    record("one within another", nested).await;
    let fails = pb::Compare { result: CompareResult::NotEqual.into(), ..holds };
    record("a comparison that fails", pb::TxnRequest { compare: vec![fails], ..both }).await;
    let twice = pb::TxnRequest { success: vec![write("x"), write("x")], ..Default::default() };
    record("a key written twice", twice).await;
    let many = pb::TxnRequest { success: vec![read("a"); 129], ..Default::default() };
    record("too many operations", many).await;
    let nothing = pb::RequestOp { request: None };
    record(
        "an operation of no kind",
        pb::TxnRequest { success: vec![nothing], ..Default::default() },
    )
    .await;
    record("nothing at all", pb::TxnRequest::default()).await;
    let lost = operation(Request::RequestPut(pb::PutRequest { lease: 404, ..put("x", "") }));
    record("an unknown lease", pb::TxnRequest { success: vec![lost], ..Default::default() }).await;
}

async fn compactions(recorder: &mut Recorder, kv: &mut KvClient<tonic::transport::Channel>) {
    const CALL: &str = "KV.Compact";
    let mut compact =
        async |revision| kv.compact(pb::CompactionRequest { revision, physical: true }).await;
    let past = compact(5).await;
    let again = compact(5).await;
    let future = compact(1000).await;
    recorder.response(CALL, "the past", past);
    recorder.response(CALL, "the same again", again);
    recorder.response(CALL, "the future", future);
    let request = pb::RangeRequest { revision: 4, ..range("a", "") };
    recorder.response("KV.Range", "a compacted revision", kv.range(request).await);
}
