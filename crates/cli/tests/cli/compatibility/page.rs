//! Generates the compatibility page.

use std::collections::BTreeMap;
use std::path::Path;

use crate::compatibility::{DIFFERENCES, Record};

const PAGE: &str = "../../docs/reference/server/etcd-compatibility.md";

const INTRODUCTION: &str = "\
# etcd compatibility

A test sends the same requests to Althing and to etcd 3.6 and 3.7, and compares the responses,
including error codes and messages. Fields whose values depend on the server are compared by
presence. Althing's extra fields are numbered from 1000.

The table has only the compared cases. The test fails if it is out of date. To regenerate the page,
run `UPDATE_GOLDENFILES=1 cargo xtask test compatibility::`.

| Call | Cases compared | Differences (case: Althing's behaviour) |
|---|---:|---|
";

const TRANSPORTS: &str = "
## The version

Althing reports the version 3.7.4. These calls are outside the comparison:

- AuthStatus needs no login, as in etcd 3.7.
- Downgrade rejects every target version.
- RangeStream of etcd 3.7, which Kubernetes 1.37 uses, returns a range in chunks. It is only served
  over gRPC. Unlike in etcd, it also accepts sort orders and revision filters, and a compaction does
  not interrupt it.

[Metrics](metrics.md) lists which of etcd's metrics exist.

## Operation

`crates/cli/tests/like_etcd` takes the same steps on `althing server etcd` and on etcd 3.7. These
differences remain:

| Althing | Reason |
|---|---|
| An added member is a learner until it has caught up. | It cannot cost the quorum. |
| `member add` works while a member is down. | The same. |
| NOSPACE also clears by itself when there is room. | Nobody must be paged for it. |
| A full store can take a transaction that leaves fewer keys. | A queue can be purged. |
| A wiped member cannot found a cluster beside its peers with a new token. | It looks like a loss. |
| A restore for another name does not start beside peers. | It would split the cluster. |
| A restore gives new IDs, `--force-new-cluster` a new cluster ID. | Old members must stay out. |
| A snapshot has the storage version 3.6.0. | etcd 3.6 refuses a later one. |
| Members can change in a cluster's first seconds. | A script can grow a new cluster at once. |
| Members and lease IDs are listed without the right. | Clients list members before they log in. |
| There is no `member/snap/db` for `etcdutl defrag` or a copy. | The store is in memory. |
| The log is text unless you ask for JSON. | People read it in a terminal. |

## Transports

- gRPC requests may be compressed with gzip. Responses are not compressed.
- `/v3/watch` and `/v3/lease/keepalive` accept a WebSocket. Each message is one JSON document.
- A token goes into the header `Token` or `Authorization`, with or without the prefix
  `Grpc-Metadata-`. A WebSocket can also offer the subprotocols `Bearer, TOKEN`.
- A node without a leader rejects every request with `hasleader: true`. It ends open streams with
  that header after about three seconds.
- `--cors` lists the allowed browser origins. The default is none, whereas etcd allows all.
";

/// Compares the page with the results. Rewrites it if `UPDATE_GOLDENFILES` is set.
pub(crate) fn check(records: &[Record]) {
    let mut calls: BTreeMap<&str, usize> = BTreeMap::new();
    for record in records {
        *calls.entry(record.call).or_default() += 1;
    }
    let mut page = INTRODUCTION.to_owned();
    for (call, count) in calls {
        let differs = DIFFERENCES.iter().filter(|(other, ..)| *other == call);
        let reasons: Vec<String> =
            differs.map(|(_, case, reason)| format!("{case}: {reason}")).collect();
        page += &format!("| {call} | {count} | {} |\n", reasons.join("; "));
    }
    page += TRANSPORTS;
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, &page).expect("the page can be written");
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(written, page, "{PAGE} is out of date; run with UPDATE_GOLDENFILES=1");
}
