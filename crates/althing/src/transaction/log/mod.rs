//! Where it is written which transactions were committed.
//!
//! Only commits are: a transaction of which there is no record was aborted. So a log must never
//! lose a record, and nobody may presume anything from a log that is not the transaction's own.

mod file;
#[cfg(feature = "etcd")]
mod keyspace;

use std::collections::BTreeMap;
use std::fmt;

use althing_core::codec::{DecodeError, Reader, Writer};
use async_trait::async_trait;
use tokio::time::timeout;

use super::database::PATIENCE;
use super::id::TransactionId;
use crate::url::EngineUrl;
use crate::{Error, ErrorKind};

/// The names of the databases that have a part in a transaction, by branch.
pub(super) type Places = BTreeMap<u64, String>;

/// A log of decisions.
#[async_trait]
pub(super) trait DecisionLog: fmt::Debug + Send + Sync + 'static {
    /// Names the log, for ever.
    fn owner(&self) -> u64;

    /// Writes that this transaction is committed. Only when it returns is it so.
    ///
    /// # Errors
    /// [`ErrorKind::Aborted`]: another coordinator has taken over; it is not committed and will
    /// not be. Any other: nobody can tell before the log is opened again.
    async fn commit(&self, id: TransactionId, places: Places) -> Result<(), Error>;

    /// All parts of this transaction are committed; the log may forget it, now or later.
    fn end(&self, id: TransactionId);

    /// What was committed and has not ended, also where nobody waits for that to be written any
    /// more.
    ///
    /// # Errors
    /// The log cannot be read, or another coordinator has taken over: then nothing may be presumed.
    async fn unfinished(&self) -> Result<BTreeMap<TransactionId, Places>, Error>;
}

/// Opens the log of a URL: `file:FOLDER`, or the keys of a cluster under `etcd://HOST/NAME`.
pub(super) async fn open(url: &str) -> Result<Box<dyn DecisionLog>, Error> {
    let url: EngineUrl = url.parse()?;
    match url.scheme() {
        "file" => {
            url.finish()?;
            Ok(Box::new(file::FileLog::open(url.path())?))
        }
        #[cfg(feature = "etcd")]
        "etcd" | "etcds" => Ok(Box::new(keyspace::KeyspaceLog::open(url).await?)),
        other => {
            let message = format!("unsupported decision log scheme `{other}:`");
            let hint = "use a URL such as `file:/var/lib/app/decisions` or `etcd://host/name`";
            Err(Error::new(ErrorKind::Input, message).hint(hint))
        }
    }
}

/// Waits until everything is written that was ordered before, but not for ever.
async fn in_time(written: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    let silent = |_| Error::new(ErrorKind::Unreachable, "timed out waiting for the decision log");
    timeout(PATIENCE, written).await.map_err(silent)?
}

/// Appends a transaction and where its parts are.
fn encode(id: TransactionId, places: &Places, writer: &mut Writer<'_>) {
    for number in [id.owner, id.run, id.number, places.len() as u64] {
        writer.u64(number);
    }
    for (branch, place) in places {
        writer.u64(*branch);
        writer.bytes(place.as_bytes());
    }
}

fn decode(reader: &mut Reader<'_>) -> Result<(TransactionId, Places), DecodeError> {
    let id = TransactionId { owner: reader.u64()?, run: reader.u64()?, number: reader.u64()? };
    let mut places = Places::new();
    for _ in 0..reader.u64()? {
        places.insert(reader.u64()?, reader.string(64)?);
    }
    Ok((id, places))
}
