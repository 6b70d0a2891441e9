//! Keeps the large bodies of an open saga under a key of their own, so that no step rewrites them.
//!
//! The first write of a turn copies them, and the next leaves them out. The archive has them again.

use std::collections::BTreeMap;

use althing_engine_api::Error;
use serde_json::value::RawValue;

use super::branch::Branch;
use super::record::{Record, undecodable_error};

/// Each key continues with the ID and the run.
pub(super) const BODIES_PREFIX: &str = "althing/saga-bodies/";
/// A smaller body stays in the record.
const LARGE_BODY_BYTES_MIN: usize = 256;
/// Fewer bytes of large bodies cost less to rewrite than a further key does.
const APART_BYTES_MIN: usize = 32 << 10;
const PLACEHOLDER: &str = r#"{"althing-stored-apart":true}"#;

impl Branch {
    pub(super) fn lacks_body(&self) -> bool {
        self.body.get() == PLACEHOLDER
    }

    fn has_large_body(&self) -> bool {
        self.body.get().len() >= LARGE_BODY_BYTES_MIN
    }
}

impl Record {
    pub(super) fn has_large_bodies(&self) -> bool {
        let large = self.steps.iter().filter(|step| step.has_large_body());
        large.map(|step| step.body.get().len()).sum::<usize>() >= APART_BYTES_MIN
    }

    pub(super) fn lacks_bodies(&self) -> bool {
        self.steps.iter().any(Branch::lacks_body)
    }

    pub(super) fn encode_bodies(&self) -> Vec<u8> {
        let large = self.steps.iter().enumerate().filter(|(_, step)| step.has_large_body());
        let bodies = BTreeMap::from_iter(large.map(|(number, step)| (number, &step.body)));
        serde_json::to_vec(&bodies).expect("bodies are JSON")
    }

    pub(super) fn encode_without_bodies(&self) -> Vec<u8> {
        let mut rest = self.clone();
        for step in rest.steps.iter_mut().filter(|step| step.has_large_body()) {
            step.body = RawValue::from_string(PLACEHOLDER.to_owned()).expect("it is JSON");
        }
        rest.encode()
    }

    /// Only a finished saga can do without them.
    pub(super) fn restore_bodies(&mut self, id: &str, stored: Option<&[u8]>) -> Result<(), Error> {
        let mut bodies: BTreeMap<usize, Box<RawValue>> =
            serde_json::from_slice(stored.unwrap_or(b"{}"))
                .map_err(|error| undecodable_error(id, error))?;

        for (number, step) in
            self.steps.iter_mut().enumerate().filter(|(_, step)| step.lacks_body())
        {
            match bodies.remove(&number) {
                Some(body) => step.body = body,
                None if self.ended.is_some() => {}
                None => {
                    return Err(undecodable_error(
                        id,
                        serde::de::Error::custom("a body is missing"),
                    ));
                }
            }
        }
        Ok(())
    }
}
