//! Who of us waits for a lock, and in which place. The server says nothing by itself while it makes
//! somebody wait.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::sleep;

use super::super::driver::Postgres;
use super::super::schema::Schema;
use super::hold::Hold;
use super::holds::Holds;
use crate::engines::sql::Pool;
use crate::{Error, clock};

/// Who waits longer than this is asked about. Most have their lock by then, and the question holds
/// up every lock of the server for a moment: where that is long, it is asked less often.
///
/// There is one timer for all: a short one for each claim would wake another thread each time.
const LONG: Duration = Duration::from_millis(50);
/// The longest time between two questions.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The part of all time that goes into questions is one in so many, at most.
const PART: u32 = 50;

/// Tells each claim its place, with one question for all of them, while anybody waits.
pub(super) async fn tell(pool: Arc<Pool<Postgres>>, schema: Arc<Schema>, holds: Weak<Holds>) {
    let mut pause = LONG;
    loop {
        sleep(pause).await;
        let Some(holds) = holds.upgrade() else { return };
        let Some(mut unsettled) = holds.unsettled() else { return };
        unsettled.retain(|hold| hold.silence().unwrap_or_else(|| hold.age()) > LONG);
        if unsettled.is_empty() {
            continue;
        }
        let asked = clock::now();
        match ask(&schema, &unsettled).await {
            Ok(()) => unsettled.iter().for_each(|hold| hold.is_ignored()),
            Err(error) => tracing::debug!(%error, "cannot query the waiters of advisory locks"),
        }
        let asking = clock::since(asked);
        pause = (asking * PART).clamp(LONG, PAUSE_MAX);
        // Where the server says that one of ours waits, those behind it wait too.
        for ours in unsettled.chunk_by(|one, other| one.line() == other.line()) {
            if !holds.is_silent(ours[0].line(), LONG + asking) {
                ours.iter().filter(|hold| hold.is_queued()).for_each(|hold| hold.waits_here());
            }
        }
        unsettled.iter().for_each(|hold| hold.has_no_place(|| pool.timeout_error()));
    }
}

async fn ask(schema: &Schema, unsettled: &[Arc<Hold>]) -> Result<(), Error> {
    let session = |hold: &Arc<Hold>| hold.session().map(|session| (session, hold.clone()));
    let sessions = unsettled.iter().filter_map(session);
    let asking: BTreeMap<_, _> = sessions.map(|asking| (asking.0.process(), asking)).collect();
    if asking.is_empty() {
        return Ok(());
    }
    let processes: Vec<_> = asking.keys().map(ToString::to_string).collect();
    for row in schema.call("waits", &[processes.join(",").into()]).await? {
        if let Some((session, hold)) = asking.get(&row.number(0)?) {
            hold.waits_there(session, row.token(1)?);
        }
    }
    Ok(())
}
