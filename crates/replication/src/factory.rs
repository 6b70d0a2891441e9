//! Creates a user's machine, empty or from a snapshot.

use std::io::{self, Read};
use std::sync::Arc;

use althing_state_machine::{State, catch_panic};

use crate::StateMachine;

type Create<M> = dyn Fn(Option<&mut dyn Read>) -> io::Result<M> + Send + Sync;

pub(crate) struct Factory<M>(Arc<Create<M>>);

impl<M: StateMachine> Factory<M> {
    pub(crate) fn new(
        create: impl Fn(Option<&mut dyn Read>) -> io::Result<M> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(create))
    }

    /// Uses `Default` and `Snapshot::load`.
    pub(crate) fn of_trait() -> Self {
        Self::new(|snapshot| snapshot.map_or_else(|| Ok(M::default()), M::load))
    }

    pub(crate) fn empty(&self) -> Result<State<M>, String> {
        let machine = catch_panic(|| self.0(None).map_err(|error| error.to_string())).flatten();
        machine.map(State::new).map_err(|cause| format!("cannot create the state: {cause}"))
    }

    pub(crate) fn load(&self, reader: &mut dyn Read) -> io::Result<State<M>> {
        State::load(reader, |rest| self.0(Some(rest)))
    }
}

impl<M> Clone for Factory<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}
