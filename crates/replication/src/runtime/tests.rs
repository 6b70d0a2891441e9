//! What the tests of several modules share.

use std::sync::Arc;
use std::time::Duration;

use althing_core::{ClusterId, NodeId};

use super::{Host, NodeIdentity, ReplicaState};
use crate::StateMachine;
use crate::factory::Factory;
use crate::host::MachineHost;

#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Sum(u64);

impl StateMachine for Sum {
    type Command = u64;
    type Output = ();

    fn apply(&mut self, amount: u64) {
        self.0 += amount;
    }
}

pub(super) fn node(number: u64) -> NodeId {
    NodeId::new(number).expect("not zero")
}

pub(super) fn machine_host() -> Arc<MachineHost<Sum>> {
    let identity = NodeIdentity { cluster: ClusterId(1), node: node(1) };
    let replica = ReplicaState::new(identity, [].into(), Duration::from_secs(60));
    Arc::new(MachineHost::new(replica, Arc::default(), Factory::of_trait()))
}

pub(super) fn host() -> Arc<dyn Host> {
    machine_host()
}
