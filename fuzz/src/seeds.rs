//! Generates the seed inputs of each corpus, with one input per message or record type.

use std::sync::Arc;

use althing_consensus::replication::{AppendOutcome, Body, Message, Protocol};
use althing_consensus::{Chunk, Message as _, Proposal, ProposalId, ProposeError, ReadId};
use althing_consensus::{paxos, raft};
use althing_core::codec::Writer;
use althing_core::{
    Acceptance, Ballot, Change, Configuration, Entry, Index, LogId, NodeId, Payload, Record,
};
use althing_keyspace::{
    Command, Compare, CompareResult, CompareTarget, DeleteRange, Keyspace, Operation, Put, Txn,
};

use crate::bytes::snapshot_bytes;

/// Returns the seed inputs of a target.
///
/// # Panics
/// The target does not exist.
pub fn for_target(target: &str) -> Vec<Vec<u8>> {
    match target {
        "raft_message" => {
            let vote = raft::ElectionMessage::Vote { last: log_id(4), is_transfer: true };
            let asks = [raft::ElectionMessage::PreVote { last: log_id(4) }, vote];
            encoded_messages::<raft::RaftRules>(Ballot::unvoted(7), asks)
        }
        "paxos_message" => {
            encoded_messages::<paxos::PaxosRules>(ballot(), paxos_election_messages())
        }
        "record" => {
            let records = [
                Record::Promise(ballot()),
                Record::Append(entries()),
                Record::Begin(log_id(5)),
                Record::Accept(acceptance()),
            ];
            records.iter().map(|record| encode_to_vec(|writer| record.encode(writer))).collect()
        }
        "configuration" => {
            let all = configurations();
            all.iter().map(|members| encode_to_vec(|writer| members.encode(writer))).collect()
        }
        "gossip" => gossip_messages(),
        "share_manifest" => vec![share_manifest()],
        "share_message" => share_messages(),
        "command" => commands().iter().map(encode_command).collect(),
        "state" => {
            let all = commands().iter().map(encode_command).collect::<Vec<_>>();
            let length = |bytes: &Vec<u8>| u8::try_from(bytes.len()).expect("they are short");
            vec![
                all.iter()
                    .flat_map(|bytes| [vec![length(bytes)], bytes.clone()].concat())
                    .collect(),
            ]
        }
        "snapshot" => vec![[vec![100], snapshot_bytes(&keyspace())].concat()],
        // Corrupt the first byte of the second file, one byte in its middle, or eight bytes, or
        // truncate.
        "log" => vec![
            vec![1, 0, 0, 1, 0],
            vec![1, 16, 9, 255, 2],
            vec![2, 4, 4, 1, 1, 3, 0, 40, 9, 0],
            vec![3, 5, 0, 0, 254],
        ],
        // No faults, all faults, and about every third fault.
        "raft_simulation" | "paxos_simulation" => [0x00, 0xff, 0b1001_0010]
            .into_iter()
            .zip(1_u64..)
            .map(|(bits, seed)| [&seed.to_le_bytes()[..], &[bits; 300]].concat())
            .collect(),
        _ => panic!("{target} has no seeds"),
    }
}

fn node(number: u64) -> NodeId {
    NodeId::new(number).expect("not zero")
}

fn ballot() -> Ballot {
    Ballot::new(7, node(3))
}

fn log_id(index: u64) -> LogId {
    LogId::new(ballot(), Index(index))
}

fn configurations() -> [Configuration; 3] {
    let initial = Configuration::of([1, 2, 3].map(node));
    let exchange = [
        Change::Remove { node: node(1) },
        Change::AddVoter { node: node(4), metadata: Arc::from(&b"here"[..]) },
        Change::AddLearner { node: node(5), metadata: Arc::default() },
    ];
    let joint = initial.changed(&exchange).expect("the change is valid");
    [initial, joint.clone(), joint.leave_joint()]
}

fn paxos_election_messages() -> [paxos::ElectionMessage; 5] {
    let summary = || paxos::LogSummary { begin: log_id(1), runs: vec![log_id(3), log_id(5)] };
    let promise = paxos::Promise {
        previous: Index(1),
        entries: entries(),
        more: true,
        commit: Index(2),
        acceptances: vec![acceptance()],
    };
    [
        paxos::ElectionMessage::PreVote { summary: summary() },
        paxos::ElectionMessage::Prepare { summary: summary(), is_transfer: false },
        paxos::ElectionMessage::More { after: Index(9) },
        paxos::ElectionMessage::Promise(promise),
        paxos::ElectionMessage::Outbid,
    ]
}

fn acceptance() -> Acceptance {
    Acceptance { ballot: ballot(), through: Index(6) }
}

fn entries() -> Vec<Entry> {
    let members = Configuration::of([node(3)]);
    vec![
        Entry { id: log_id(5), payload: Payload::Noop },
        Entry { id: log_id(6), payload: Payload::Command(encode_command(&commands()[0]).into()) },
        Entry { id: log_id(7), payload: Payload::Configuration(members.into()) },
    ]
}

fn encode_to_vec(encode: impl Fn(&mut Writer<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut Writer(&mut bytes));
    bytes
}

fn encoded_messages<P: Protocol>(
    epoch: Ballot,
    asks: impl IntoIterator<Item = P::ElectionMessage>,
) -> Vec<Vec<u8>> {
    let accepted = AppendOutcome::Accepted { matched: Index(6) };
    let rejected = AppendOutcome::Rejected { previous: Index(9), hint: log_id(6) };
    let chunk = Chunk { snapshot: log_id(9), offset: 4, data: b"bytes"[..].into(), last: true };
    let proposal = Proposal { id: ProposalId(1), command: encode_command(&commands()[0]).into() };
    let bodies = [
        Body::PreVoteReply { granted: true },
        Body::Append { previous: log_id(4), entries: entries(), commit: Index(3), round: 8 },
        Body::AppendReply { round: 1, no_vote_for: 1000, outcome: accepted },
        Body::AppendReply { round: 1, no_vote_for: 0, outcome: rejected },
        Body::Commit { commit: log_id(2) },
        Body::Snapshot(chunk),
        Body::SnapshotReply { snapshot: log_id(9), offset: 77 },
        Body::TimeoutNow,
        Body::Removed,
        Body::Propose { proposals: vec![proposal] },
        Body::Refuse { ids: vec![ProposalId(1)], reason: ProposeError::Overloaded },
        Body::Read { id: ReadId(5) },
        Body::ReadReply { id: ReadId(5), index: Index(12) },
    ];
    let bodies = bodies.into_iter().chain(asks.into_iter().map(Body::<P>::ElectionMessage));
    let message = |body| Message { epoch, body };
    bodies.map(|body| encode_to_vec(|writer| message(body.clone()).encode(writer))).collect()
}

fn encode_command(command: &Command) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes);
    bytes
}

fn commands() -> Vec<Command> {
    let compare = Compare {
        key: b"a"[..].into(),
        range_end: b""[..].into(),
        result: CompareResult::Equal,
        target: CompareTarget::Version(1),
    };
    let inner =
        Txn { success: vec![Operation::Put(Put::new(&b"c"[..], &b"3"[..]))], ..Txn::default() };
    let txn = Txn {
        compare: vec![compare],
        success: vec![Operation::DeleteRange(DeleteRange::key(&b"b"[..])), Operation::Txn(inner)],
        failure: vec![Operation::Put(Put::new(&b"d"[..], &b"4"[..]))],
    };
    vec![
        Command::Put(Put::new(&b"a"[..], &b"1"[..])),
        Command::LeaseGrant { id: 9, ttl: 60 },
        Command::Put(Put { lease: 9, prev_kv: true, ..Put::new(&b"b"[..], &b"2"[..]) }),
        Command::Txn(txn),
        Command::Put(Put::new(&b"a"[..], &b"5"[..])),
        Command::Compact { revision: 3 },
        Command::LeaseCheckpoint { remaining: vec![(9, 30)] },
        Command::LeaseExpire { ids: vec![9] },
        Command::LeaseRevoke { id: 10 },
    ]
}

fn keyspace() -> Keyspace {
    let mut keyspace = Keyspace::new();
    for (command, index) in commands().iter().take(6).zip(1..) {
        keyspace.apply(Index(index), &encode_command(command)).expect("the command is valid");
    }
    keyspace
}

fn share_manifest() -> Vec<u8> {
    use althing_swarm::{Entry, Kind, Layout, Manifest};
    let entries = [
        ("a", Kind::Folder),
        ("a/b", Kind::Folder),
        ("a/b/c", Kind::Link("../d".into())),
        ("a/d", Kind::File { size: 300_000, is_executable: true }),
    ];
    let entries = entries.map(|(path, kind)| Entry { path: path.into(), kind, is_private: false });
    let layout = Layout::new(entries.into()).expect("it is valid");
    let manifest = Manifest { layout, digests: vec![[7; 32]; 2] };
    encode_to_vec(|writer| manifest.encode(writer))
}

fn share_messages() -> Vec<Vec<u8>> {
    use althing_swarm::{Message, Pieces};
    let want = Message::Want(Pieces::new(20, 0).known().clone());
    let messages = [Message::Hello([7; 32]), want, Message::Offer(3), Message::Data(9)];
    messages.map(|message| encode_to_vec(|writer| message.encode(writer))).into()
}

/// Returns two nodes that know each other.
pub(crate) fn gossip_nodes() -> [althing_gossip::Node; 2] {
    use althing_core::{Random, Time};
    use althing_gossip::{Name, Node, Start, Tags};
    let [mut a, mut b] = [("a", "10.0.0.1:1"), ("b", "[::1]:2")].map(|(name, address)| {
        let start = Start {
            name: Name::new(name).expect("it is valid"),
            address: address.parse().expect("it is valid"),
            tags: Tags::default().changed([("role", Some(name))]).expect("it is valid"),
            unix_millis: 7,
            random: Random::new(7),
        };
        Node::new(start, Time::ZERO)
    });
    a.merge(&b.state(Time::ZERO), Time::ZERO);
    b.merge(&a.state(Time::ZERO), Time::ZERO);
    [a, b]
}

/// Returns a state, and a datagram of each size that a node sends to a silent one.
fn gossip_messages() -> Vec<Vec<u8>> {
    let [_, mut node] = gossip_nodes();
    let now = althing_core::Time::ZERO;
    let mut messages = vec![encode_to_vec(|writer| node.state(now).encode(writer))];
    (0..50).for_each(|_| node.tick(now));
    for output in node.outputs() {
        if let althing_gossip::Output::Send(_, datagram) = output {
            messages.push(encode_to_vec(|writer| datagram.encode(writer)));
        }
    }
    messages.sort_by_key(Vec::len);
    messages.dedup_by_key(|it| it.len());
    messages
}
