//! The processes and machines that run pickled calls.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use althing::{Error, ErrorKind};
use althing_command_jobs::Invalid;
use althing_command_jobs::calls::{self, Calls, Interpreter, Payload, Settings};
use althing_command_jobs::pool::{Logins, Sources};
use althing_command_jobs::sent::Address;
use futures_util::stream::{iter, poll_fn};
use futures_util::{FutureExt as _, StreamExt as _};
use pyo3::prelude::*;

use crate::call::Call;
use crate::connection::Connection;
use crate::convert::{Fields, Seconds, raise};
use crate::process::{Local, Process, lock};
use crate::share::parse_listen;
use crate::stream::Stream;

/// `althing._pool.machines.Plan`.
#[derive(FromPyObject)]
pub(crate) struct Plan {
    name: String,
    run: u64,
    lease: Seconds,
    agent: String,
    kept: Option<PathBuf>,
}

/// `althing.Machines`.
#[derive(FromPyObject)]
pub(crate) struct Machines {
    hosts: Vec<String>,
    ssh: Option<String>,
    slurm: bool,
    sbatch: Option<String>,
    workers: usize,
    idle: Seconds,
}

/// The command of a process, and its version.
type GivenInterpreter = (Vec<PathBuf>, String);
/// Where this process listens, and where others reach it.
type GivenAddress = (Option<String>, Option<String>);

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Pool(Local<Arc<Calls>>);

#[pymethods]
impl Pool {
    /// The stream has the answers, until a stop.
    #[staticmethod]
    fn open(
        py: Python<'_>,
        plan: Fields<Plan>,
        interpreter: GivenInterpreter,
    ) -> PyResult<(Self, Stream)> {
        let Plan { name, run, lease: Seconds(lease), agent, kept } = plan.0;
        let interpreter = Interpreter { command: interpreter.0, version: interpreter.1 };
        let settings = Settings { name, run, lease, interpreter, agent, kept, warn };
        let (calls, mut answers) = Calls::new(settings)?;
        let mut stop = Box::pin(calls.stop.clone().cancelled_owned());
        let answers = Mutex::new(Some(poll_fn(move |context| {
            if !answers.is_closed() && stop.as_mut().poll(context).is_ready() {
                answers.close();
            }
            answers.poll_recv(context)
        })));
        let open = move || Ok(iter(lock(&answers).take()).flatten().map(Ok));
        Ok((Self(Local::new(Process::current(py)?, calls)), Stream::without_engine(open)))
    }

    /// The call ends when all processes have. Without `slots`, the machines decide their number.
    fn work(
        &self,
        py: Python<'_>,
        connection: &Connection,
        slots: Option<u32>,
        machines: Fields<Machines>,
        address: GivenAddress,
    ) -> PyResult<Call> {
        let calls = self.calls()?.clone();
        let Machines { hosts, ssh, slurm, sbatch, workers, idle } = machines.0;
        let logins = read_logins(&hosts, ssh.as_deref()).map_err(refusal).map_err(raise)?;
        let guests = Some(read_address(address)?);
        let mut sources = Sources { logins: logins.remote, sbatch: None, guests };
        let process = self.0.process();
        let stopping = calls.stop.clone().drop_guard();
        connection.cancellable(py, async move |althing| {
            let _stopping = stopping;
            let work = move || async move {
                if slurm || sbatch.is_some() {
                    let limits = (workers, idle.0);
                    sources.add_slurm(sbatch.as_deref(), None, limits).await.map_err(refusal)?;
                }
                let own = logins.own.unwrap_or_else(|| sources.starts_workers().then_some(0));
                let slots = slots.or(own).unwrap_or_else(crate::worker::cores);
                Box::pin(calls.work(&althing, slots, &sources)).await
            };
            // The pool stays on one thread.
            let work = move || process.runtime.block_on(work());
            process.unfinished.spawn_blocking(work).await.expect("the pool does not panic")
        })
    }

    #[getter]
    fn folder(&self) -> PyResult<PathBuf> {
        Ok(self.calls()?.folder().to_owned())
    }

    fn add(&self, number: u64, text: String, files: Vec<String>) -> PyResult<()> {
        self.calls().map(|calls| calls.table.add(number, Payload { text, files }))
    }

    fn withdraw(&self, numbers: Vec<u64>, ends_running: bool) -> PyResult<Vec<u64>> {
        Ok(self.calls()?.table.withdraw(numbers, ends_running))
    }

    fn is_waiting(&self, number: u64) -> PyResult<bool> {
        Ok(self.calls()?.table.is_waiting(number))
    }

    fn stop(&self) {
        self.0.get().into_iter().for_each(|calls| calls.stop.cancel());
    }
}

impl Pool {
    fn calls(&self) -> PyResult<&Arc<Calls>> {
        self.0.get().map_err(raise)
    }
}

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Host(Local<Arc<calls::Host>>);

#[pymethods]
impl Host {
    #[new]
    fn new(py: Python<'_>, interpreter: GivenInterpreter, slots: u32) -> PyResult<Self> {
        let interpreter = Interpreter { command: interpreter.0, version: interpreter.1 };
        Ok(Self(Local::new(Process::current(py)?, Arc::new(calls::Host::new(interpreter, slots)))))
    }

    fn serve_standard_streams(&self) -> PyResult<Call> {
        let process = self.0.process();
        let _context = process.runtime.enter();
        let serving = self.0.get().map_err(raise)?.clone().serve_standard_streams()?;
        Ok(Call::finishing(process, serving.map(Ok)))
    }

    /// Cancelling the call stops the host.
    fn visit(
        &self,
        py: Python<'_>,
        connection: &Connection,
        name: String,
        address: GivenAddress,
    ) -> PyResult<Call> {
        let host = self.0.get().map_err(raise)?.clone();
        let address = read_address(address)?;
        let process = self.0.process();
        connection.cancellable(py, async move |althing| {
            let _stopping = host.stop.clone().drop_guard();
            let visits = async move { host.visit(&althing, &name, &address, warn).await };
            process.unfinished.spawn(visits).await.expect("the host does not panic")
        })
    }

    fn drain(&self) {
        self.0.get().into_iter().for_each(|host| host.slots.drain());
    }

    fn stop(&self) {
        self.0.get().into_iter().for_each(|host| host.stop.cancel());
    }
}

fn read_logins(hosts: &[String], ssh: Option<&str>) -> Result<Logins, Invalid> {
    let mut logins = Logins::new(ssh)?;
    hosts.iter().try_for_each(|list| logins.add_list(list))?;
    Ok(logins)
}

fn read_address((listen, advertise): GivenAddress) -> PyResult<Address> {
    Ok(Address { listen: listen.as_deref().map(parse_listen).transpose()?, advertise })
}

fn refusal(invalid: Invalid) -> Error {
    let cause = invalid.cause.as_ref().map(|it| format!(": {it}")).unwrap_or_default();
    Error::new(ErrorKind::Input, invalid.to_line() + &cause)
}

fn warn(text: &str) {
    tracing::warn!(target: "althing", "{text}");
}
