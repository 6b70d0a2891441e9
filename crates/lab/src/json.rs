//! Converts a session's state into the JSON that `web/lab/types.d.ts` describes.

use althing_sim::stepping::{Flight, Node, Session, Status, Tone};
use serde_json::{Value, json};

pub(crate) fn state(session: &Session) -> Value {
    let view = session.view();
    let link = session.link();
    let notes = view.notes.iter().map(|(position, it)| {
        let values = it.values.iter().map(|(name, value)| (*name, value.as_str()));
        json!({ "position": position, "rule": it.rule, "node": it.node, "peer": it.peer,
                "detail": it.detail, "values": Value::from_iter(values) })
    });
    let requests = view.requests.iter().map(|it| {
        json!({ "node": it.node, "action": it.action.name(), "value": it.value,
                "outcome": it.outcome })
    });
    let checks = view.checks.iter().map(|it| json!({ "name": it.name, "violation": it.violation }));
    let actions = link.actions.iter().map(|(at, action)| json!([at, action.to_string()]));
    json!({
        "link": link.to_string(),
        "position": link.position,
        "actions": Value::from_iter(actions),
        "now": millis(view.now.nanos()),
        "next": session.next_at().map(|at| millis(at.nanos())),
        "nodes": Value::from_iter(view.nodes.iter().map(node)),
        "flights": Value::from_iter(view.flights.iter().map(flight)),
        "requests": Value::from_iter(requests),
        "checks": Value::from_iter(checks),
        "notes": Value::from_iter(notes),
        "hasSkippedAction": session.has_skipped_action(),
        "isWon": view.is_won,
        "traceHash": format!("{:016x}", view.trace_hash),
        "hash": format!("{:016x}", view.hash),
    })
}

fn millis(nanos: u64) -> f64 {
    nanos as f64 / 1e6
}

fn node(node: &Node) -> Value {
    let log = node.log.iter().map(|it| {
        json!({ "index": it.index, "term": it.term, "epoch": it.epoch, "text": it.text,
                "isDurable": it.is_durable, "isCommitted": it.is_committed })
    });
    let status = match node.status {
        Status::Up => "up",
        Status::Paused => "paused",
        Status::Down => "down",
    };
    json!({
        "name": node.name,
        "role": node.role,
        "tone": tone(node.tone),
        "status": status,
        "isCutOff": node.is_cut_off,
        "isDiskFull": node.is_disk_full,
        "facts": node.facts,
        "log": Value::from_iter(log),
        "matched": node.matched,
        "timer": node.timer.map(|at| millis(at.nanos())),
        "actions": Value::from_iter(node.actions.iter().map(|action| action.name())),
    })
}

fn flight(flight: &Flight) -> Value {
    let Flight { id, route: (from, to), times: (sent, arrives), kind, text, label, .. } = flight;
    json!({ "id": id, "from": from, "to": to, "sent": millis(sent.nanos()),
            "arrives": millis(arrives.nanos()), "kind": kind, "text": text, "label": label,
            "tone": tone(flight.tone), "isBlocked": flight.is_blocked })
}

const fn tone(tone: Tone) -> &'static str {
    match tone {
        Tone::Plain => "plain",
        Tone::Active => "active",
        Tone::Data => "data",
        Tone::Waiting => "waiting",
        Tone::Good => "good",
        Tone::Bad => "bad",
    }
}
