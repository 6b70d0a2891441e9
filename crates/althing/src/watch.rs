use std::sync::Arc;

use crate::Error;
use crate::client::Client;
use crate::engine::{Member, Resource};

/// Looks on at a line.
#[derive(Debug)]
pub struct Watch {
    client: Arc<Client>,
    line: Resource,
    known: Option<Vec<Member>>,
}

impl Watch {
    pub(crate) fn new(client: &Arc<Client>, line: Resource) -> Self {
        Self { client: client.clone(), line, known: None }
    }

    /// Who is there: at first as it is, then each time that it has changed. What comes and goes
    /// while nobody asks is not told.
    ///
    /// # Errors
    /// The engine did not answer. Asking again goes on where this was.
    pub async fn next(&mut self) -> Result<&[Member], Error> {
        let engine = self.client.engine();
        let places = loop {
            if let Some(known) = &self.known {
                engine.changed(&self.line, known).await?;
            }
            let places = engine.places(&self.line).await?;
            if !self.known.as_ref().is_some_and(|known| Member::are_as_known(&places, known)) {
                break places;
            }
        };
        Ok(self.known.insert(places))
    }
}
