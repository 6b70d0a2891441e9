//! Asks the source whether its files have changed since it has shared them.

use std::pin::pin;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::Error;
use tokio::time::{sleep, timeout};

use super::frame::Frame;
use super::swarm::Swarm;
use super::tracker::Role;

/// How long a whole copy waits for the answer. A fetch must also work without its source.
const ANSWER_WAIT: Duration = Duration::from_secs(3);
/// A source that refuses the connection can still dial back.
const ATTEMPTS_MAX: u32 = 4;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(500);

/// Runs the `transfer`. Returns `true`, and warns, if the source says that the copy is outdated.
pub(super) async fn check_outdated_during(
    swarm: &Swarm,
    transfer: impl Future<Output = Result<(), Error>>,
) -> Result<bool, Error> {
    let share = &swarm.share;
    // A user who names a version does not expect the current one.
    if share.digest.is_some() || share.unversioned_name() != share.name {
        return transfer.await.map(|()| false);
    }

    let mut transfer = pin!(transfer);
    let mut asking = pin!(ask_source_if_changed(swarm));
    let answer = tokio::select! {
        answer = &mut asking => transfer.await.map(|()| answer)?,
        ended = &mut transfer => {
            ended?;
            timeout(ANSWER_WAIT, asking).await.unwrap_or_default()
        }
    };

    let is_outdated = answer == Some(Frame::Changed(true));
    if is_outdated {
        logging::warn!(
            "the source of `{}` has changed since it was shared; this is the older version",
            share.name
        );
    }
    Ok(is_outdated)
}

async fn ask_source_if_changed(swarm: &Swarm) -> Option<Frame> {
    let contacts = swarm.share.contacts(&swarm.record).await.ok()?;
    let source = contacts.iter().rfind(|contact| contact.role == Role::Source)?;
    for _ in 0..ATTEMPTS_MAX {
        if let Ok(mut link) = swarm.connect(source).await {
            link.send_frame(&Frame::AskChanged).await.ok()?;
            return link.receive_frame().await.ok();
        }
        sleep(ATTEMPT_PAUSE).await;
    }
    None
}
