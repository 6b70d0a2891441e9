//! Locks, semaphores, elections, groups and barriers, and the guard of a held claim.

use std::sync::Arc;
use std::time::{Duration, Instant};

use althing::{Acquire, Althing, Error, ErrorKind, Kind};
use futures_util::{FutureExt as _, TryStreamExt as _};
use pyo3::prelude::*;
use tokio::time::timeout;

use crate::call::Call;
use crate::connection::Connection;
use crate::convert::{Fields, Seconds, member, members, raise};
use crate::process::Process;
use crate::shared::Shared;
use crate::stream::{Stream, resuming};

/// The time that the first attempt of a shorter wait gets.
const ATTEMPT_TIME: Duration = Duration::from_secs(2);

/// A named resource, and the way in which it is claimed.
#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Resource {
    connection: Py<Connection>,
    kind: Kind,
    name: String,
}

/// The settings of one request: `althing._base.Claim`.
#[derive(Clone, FromPyObject)]
struct Claim {
    lease: Seconds,
    delay: Seconds,
    owner: Option<String>,
    payload: Vec<u8>,
    permits: u32,
    is_shared: bool,
}

#[pymethods]
impl Resource {
    #[new]
    fn new(connection: Py<Connection>, kind: &str, name: String) -> PyResult<Self> {
        let kind = kind.parse().map_err(raise)?;
        althing::Resource::new(kind, &name).map_err(raise)?;
        Ok(Self { connection, kind, name })
    }

    fn acquire(
        &self,
        py: Python<'_>,
        claim: Fields<Claim>,
        wait: Option<Seconds>,
    ) -> PyResult<Call> {
        let process = Process::current(py)?;
        let kind = self.kind;
        let name = self.name.clone();
        self.connection.get().cancellable(py, async move |althing| {
            let request = || claim.0.clone().request(&althing, kind, &name);
            let guard = match wait {
                None => request().await,
                Some(Seconds(limit)) if limit.is_zero() => request().no_wait().await,
                Some(Seconds(limit)) if limit < ATTEMPT_TIME => briefly(request, limit).await,
                Some(Seconds(limit)) => request().wait(limit).await,
            }?;
            Ok(Guard { token: guard.token().number(), guard: Shared::new(process, guard) })
        })
    }

    fn arrive(
        &self,
        py: Python<'_>,
        parties: u32,
        lease: Seconds,
        wait: Option<Seconds>,
    ) -> PyResult<Call> {
        let name = self.name.clone();
        self.connection.get().cancellable(py, async move |althing| {
            let request = althing.barrier_with_parties(&name, parties).arrive().lease(lease.0);
            match wait {
                None => request.await,
                Some(Seconds(limit)) if limit.is_zero() => request.no_wait().await,
                Some(Seconds(limit)) => request.wait(limit).await,
            }
        })
    }

    fn members(&self, py: Python<'_>) -> PyResult<Call> {
        let kind = self.kind;
        let name = self.name.clone();
        let list = async move |it: Althing| it.list_members(kind, &name).await.map(members);
        self.connection.get().cancellable(py, list)
    }

    fn leader(&self, py: Python<'_>) -> PyResult<Call> {
        let name = self.name.clone();
        let read = async move |it: Althing| Ok(it.election(&name).leader().await?.map(member));
        self.connection.get().cancellable(py, read)
    }

    fn watch_leader(&self, py: Python<'_>) -> Stream {
        let name = self.name.clone();
        Stream::new(self.connection.clone_ref(py), move |althing| {
            Ok(resuming(althing.election(&name).observe()?.into_stream())
                .map_ok(|it| it.map(member)))
        })
    }

    fn watch_members(&self, py: Python<'_>) -> Stream {
        let name = self.name.clone();
        Stream::new(self.connection.clone_ref(py), move |althing| {
            Ok(resuming(althing.group(&name).watch()?.into_stream()).map_ok(members))
        })
    }
}

/// Completes one attempt, and waits for the rest of `limit`. As with `threading.Lock`, no limit is
/// too short for a free lock.
async fn briefly(request: impl Fn() -> Acquire, limit: Duration) -> Result<althing::Guard, Error> {
    let start = Instant::now();
    let refusal = match timeout(ATTEMPT_TIME, request().no_wait()).await {
        Ok(Err(error)) if error.is_busy() || error.is_transient() => error,
        Ok(result) => return result,
        Err(_) => return Err(Error::new(ErrorKind::Unknown, "the engine does not respond")),
    };
    let Some(rest) = limit.checked_sub(start.elapsed()) else { return Err(refusal) };
    let waited = request().wait(rest).await;
    waited.map_err(|error| if error.kind() == ErrorKind::Unknown { refusal } else { error })
}

impl Claim {
    fn request(self, althing: &Althing, kind: Kind, name: &str) -> Acquire {
        let request = match kind {
            Kind::ReadWriteLock if self.is_shared => althing.rw_lock(name).read(),
            Kind::ReadWriteLock => althing.rw_lock(name).write(),
            Kind::Semaphore => althing.semaphore_with_permits(name, self.permits).acquire(),
            Kind::Election => althing.election(name).campaign(self.payload),
            Kind::Group => althing.group(name).join(self.payload),
            _ => althing.lock(name).acquire(),
        };
        let request = request.lease(self.lease.0).delay(self.delay.0);
        self.owner.into_iter().fold(request, Acquire::owner)
    }
}

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Guard {
    #[pyo3(get)]
    token: u64,
    guard: Shared<althing::Guard>,
}

#[pymethods]
impl Guard {
    /// Whether a fork has copied the guard from the process that holds it.
    #[getter]
    fn is_inherited(&self) -> bool {
        !self.guard.process().is_current()
    }

    #[getter]
    fn is_released(&self) -> bool {
        matches!(self.guard.peek(|_| ()), Ok(None))
    }

    #[getter]
    fn remaining(&self) -> f64 {
        self.guard.peek(althing::Guard::remaining).ok().flatten().unwrap_or_default().as_secs_f64()
    }

    fn check(&self) -> PyResult<()> {
        let checked = self.guard.peek(althing::Guard::check).map_err(raise)?;
        checked.unwrap_or_else(|| Err(released_error())).map_err(raise)
    }

    /// Returns `True` when the guard is lost, and `False` when it is released.
    fn lost(&self) -> PyResult<Call> {
        let guard = self.guard.handle().map_err(raise)?;
        Ok(Call::cancellable(self.guard.process(), async move {
            Ok(guard.with(|guard| guard.lost().boxed()).await.is_some())
        }))
    }

    fn set_payload(&self, payload: Vec<u8>) -> PyResult<Call> {
        let guard = self.guard.handle().map_err(raise)?;
        Ok(Call::finishing(self.guard.process(), async move {
            let set = guard.with(|guard| guard.set_payload(payload).boxed()).await;
            set.unwrap_or_else(|| Err(released_error()))
        }))
    }

    /// Succeeds if the guard is released already.
    fn release(&self) -> PyResult<Call> {
        let guard = self.guard.handle().map_err(raise)?.take();
        Ok(Call::finishing(self.guard.process(), async move {
            let Some(guard) = guard.await else { return Ok(()) };
            guard.release().await
        }))
    }

    /// Like [`Self::release`], but goes on in the background after `wait`.
    fn release_within(&self, wait: Seconds) -> PyResult<Call> {
        let guard = self.guard.handle().map_err(raise)?.take();
        let process = self.guard.process();
        let release = async move {
            let Some(guard) = guard.await else { return Ok(()) };
            guard.release().await
        };
        let release = process.unfinished.spawn_on(release, &process.runtime);
        Ok(Call::cancellable(process, async move {
            let released = timeout(wait.0, release).await.ok().and_then(Result::ok);
            released.unwrap_or_else(|| {
                let error =
                    Error::new(ErrorKind::Unknown, "the engine does not confirm the release");
                Err(error.with_hint("it is repeated until the lease ends"))
            })
        }))
    }

    /// Releases the guard in the background after `delay`.
    fn release_after(&self, delay: Seconds) -> PyResult<()> {
        let guard = self.guard.handle().map_err(raise)?;
        self.guard.process().runtime.spawn(async move {
            if guard.with(|_| tokio::time::sleep(delay.0).boxed()).await.is_some() {
                drop(guard.take().await);
            }
        });
        Ok(())
    }
}

impl Guard {
    /// Gives the guard up without a release. Returns the ID of its lease, unless it is released.
    pub(crate) fn leak(&self) -> PyResult<impl Future<Output = Option<Arc<str>>> + use<>> {
        let guard = self.guard.handle().map_err(raise)?.take();
        Ok(guard.map(|guard| Some(guard?.abandon())))
    }
}

fn released_error() -> Error {
    Error::new(ErrorKind::Lost, "the guard was released")
}
