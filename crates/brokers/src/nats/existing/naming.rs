//! Which durable consumer belongs to a group.
//!
//! The short name is that of the group with `_` for `.`, as other clients
//! know it. Several groups can have the same. The first keeps it, and the others take a long name.

use althing_engine_api::queue::GroupName;
use serde_json::{Value, json};

use crate::broker::existing::name_on_broker;
use crate::nats::response::number;

/// The entry of a consumer's metadata that names its group.
const OWNER: &str = "althing-group";
/// The entry with the first unfinished sequence at the time when a consumer got its owner. Another
/// group may have shared it until then.
const SHARED_UNTIL: &str = "althing-shared-until";

#[derive(Debug)]
pub(super) struct Names {
    pub(super) short: String,
    /// No name of a queue or group has `+` or `~`, so this one is unique.
    pub(super) long: String,
    pub(super) owner: String,
}

impl Names {
    pub(super) fn new(group: &GroupName) -> Self {
        let owner = name_on_broker(group);
        let long = format!("{}+{}", group.group(), group.queue()).replace('.', "~");
        Self { short: owner.replace('.', "_"), long, owner }
    }

    /// Returns the metadata of a new consumer.
    pub(super) fn metadata(&self) -> Value {
        json!({ OWNER: self.owner })
    }

    pub(super) fn has_other_owner(&self, config: &Value) -> bool {
        config["metadata"][OWNER].as_str().is_some_and(|owner| owner != self.owner)
    }

    /// Whether the consumer has no recorded owner, and another group could have its short name.
    pub(super) fn is_ambiguous(&self, config: &Value) -> bool {
        self.short.contains('_') && config["metadata"][OWNER].is_null()
    }

    /// Returns the configuration that makes an existing consumer this group's.
    pub(super) fn claim(&self, info: &Value) -> Value {
        let mut config = info["config"].clone();
        // The floor is zero until the first acknowledgement, also if the consumer started late.
        let finished = if info["num_ack_pending"] == 0 { "delivered" } else { "ack_floor" };
        let next = number(&info[finished]["stream_seq"]) + 1;
        config["metadata"][OWNER] = self.owner.clone().into();
        config["metadata"][SHARED_UNTIL] = next.to_string().into();
        config
    }
}

/// Returns the sequence number at which a group with this filter resumes, if the group may have
/// shared the consumer.
pub(super) fn shared_until(config: &Value, filter: Option<&str>) -> Option<u64> {
    let sequence = config["metadata"][SHARED_UNTIL].as_str()?.parse().ok();
    sequence.filter(|_| filter == config["filter_subject"].as_str())
}

/// Whether the consumer delivers no subject of `filter`.
pub(super) fn reads_other_queue(config: &Value, filter: Option<&str>) -> bool {
    let listed = config["filter_subjects"].as_array().into_iter().flatten();
    let theirs: Vec<_> =
        listed.chain([&config["filter_subject"]]).filter_map(Value::as_str).collect();
    !theirs.is_empty()
        && filter.is_some_and(|ours| !theirs.iter().any(|other| overlap(ours, other)))
}

fn overlap(first: &str, second: &str) -> bool {
    for tokens in first.split('.').zip(second.split('.')) {
        match tokens {
            (">", _) | (_, ">") => return true,
            ("*", _) | (_, "*") => {}
            (ours, theirs) if ours == theirs => {}
            _ => return false,
        }
    }
    first.split('.').count() == second.split('.').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_overlap_if_a_subject_matches_both() {
        assert!(["a.b", "a.*", "*.b", "a.>", ">"].iter().all(|other| overlap("a.b", other)));
        assert!(!["a", "a.c", "a.b.*", "a.b.>", "b.>"].iter().any(|other| overlap("a.b", other)));
    }
}
