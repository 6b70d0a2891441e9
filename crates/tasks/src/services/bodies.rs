//! Keeps the large bodies of an open saga under a key of their own, so that no step rewrites them.
//!
//! The first turn that writes the record moves them. The archive has the whole record again.

use althing_engine_api::Error;
use serde_json::value::RawValue;

use super::record::{Kind, Record, undecodable_error};

/// Each key continues with the ID and the run.
pub(super) const BODIES_PREFIX: &str = "althing/saga-bodies/";
/// Smaller bodies cost less to rewrite than a further key does.
const APART_BYTES_MIN: usize = 32 << 10;

impl Record {
    pub(super) fn has_large_bodies(&self) -> bool {
        let bytes: usize = self.steps.iter().map(|step| step.body.get().len()).sum();
        self.kind == Kind::Saga && bytes >= APART_BYTES_MIN
    }

    pub(super) fn lacks_bodies(&self) -> bool {
        self.steps.iter().any(|step| step.stored_apart)
    }

    pub(super) fn encode_bodies(&self) -> Vec<u8> {
        let bodies = Vec::from_iter(self.steps.iter().map(|step| &step.body));
        serde_json::to_vec(&bodies).expect("bodies are JSON")
    }

    pub(super) fn encode_without_bodies(&self) -> Vec<u8> {
        let mut rest = self.clone();
        for step in &mut rest.steps {
            step.body = Box::default();
            step.stored_apart = true;
        }
        rest.encode()
    }

    pub(super) fn restore_bodies(&mut self, id: &str, stored: &[u8]) -> Result<(), Error> {
        let bodies: Vec<Box<RawValue>> =
            serde_json::from_slice(stored).map_err(|error| undecodable_error(id, error))?;
        if bodies.len() != self.steps.len() {
            return Err(undecodable_error(id, serde::de::Error::custom("a body is missing")));
        }

        for (step, body) in self.steps.iter_mut().zip(bodies) {
            step.body = body;
            step.stored_apart = false;
        }
        Ok(())
    }
}
