//! The options of `althing run` that start workers on other machines.

use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use althing_command_jobs::pool::{Logins, Sources};
use clap::{ArgGroup, Args};

use super::RunArguments;
use crate::commands::jobs::machine::MachineArguments;
use crate::duration;
use crate::failure::Failure;

#[derive(Args, Debug)]
#[command(next_help_heading = "Machines")]
#[command(group = group("hosts", ["sshlogin", "sshloginfile"]))]
#[command(group = group("nodes", ["slurm", "sbatch"]))]
#[command(group = group("machines", ["sshlogin", "sshloginfile", "slurm", "sbatch"]))]
pub(super) struct PoolArguments {
    /// Run the tasks on these hosts, through ssh: `[CORES/][USER@]HOST[:PORT]` with commas between
    /// them, and `:` for this machine
    #[arg(short = 'S', long, value_name = "HOSTS")]
    sshlogin: Vec<String>,
    /// Like -S, with one host on each line of this file
    #[arg(long, alias = "slf", value_name = "FILE")]
    sshloginfile: Vec<PathBuf>,
    /// Run this in place of `ssh`, as in 'ssh -F config'
    #[arg(long, value_name = "COMMAND", requires = "hosts")]
    ssh: Option<String>,
    /// Run this in a login shell of each host or node first, as in 'module load python'; its tasks
    /// get the variables that it exports
    #[arg(long, value_name = "COMMAND", requires = "machines")]
    pub(super) setup: Option<String>,
    /// Time for which the tasks of a host outlast a cut link, or the sleep of this machine
    #[arg(long, value_name = "TIME", default_value = "5m", requires = "hosts")]
    #[arg(value_parser = duration::parse)]
    pub(super) reconnect: Duration,
    /// Run the tasks on all nodes of this Slurm allocation; outside of one, submit workers
    #[arg(long)]
    slurm: bool,
    /// Submit workers with these options of sbatch, as in '-p short -c 16 -t 2:00:00'
    #[arg(long, value_name = "OPTIONS", allow_hyphen_values = true)]
    sbatch: Option<String>,
    /// Most workers that are submitted at a time
    #[arg(long, value_name = "COUNT", default_value = "10", requires = "nodes")]
    workers: NonZero<u16>,
    /// Time without a task after which a submitted worker gives its node back
    #[arg(long, value_name = "TIME", default_value = "30s", requires = "nodes")]
    #[arg(value_parser = duration::parse)]
    idle: Duration,
}

impl PoolArguments {
    pub(super) fn reads_stdin(&self) -> bool {
        self.sshloginfile.iter().any(|path| path == "-")
    }
}

/// The machines that one run uses.
pub(super) struct Machines {
    pub(super) sources: Sources,
    /// `None` if this machine runs no task.
    pub(super) own: Option<MachineArguments>,
    /// The slots of all, by which batches and blocks are cut. A second run must count the same, so
    /// a machine of unknown size counts like this one.
    pub(super) slots: u32,
}

impl Machines {
    pub(super) async fn find(arguments: &RunArguments) -> Result<Self, Failure> {
        let RunArguments { pool, machine, tasks, .. } = arguments;
        let mut logins = Logins::new(pool.ssh.as_deref())?;
        pool.sshlogin.iter().try_for_each(|list| logins.add_list(list))?;
        pool.sshloginfile.iter().try_for_each(|path| logins.add_file(path))?;
        let mut sources = Sources { logins: logins.remote, ..Sources::default() };
        let workers = pool.workers.get().into();
        if pool.slurm || pool.sbatch.is_some() {
            sources
                .add_slurm(pool.sbatch.as_deref(), tasks.resources(), (workers, pool.idle))
                .await?;
        }
        let submitted = if sources.sbatch.is_some() { workers } else { 0 };
        let own_cores = logins.own.or_else(|| (!sources.starts_workers()).then_some(None));
        let cores = sources
            .logins
            .iter()
            .map(|login| login.cores)
            .chain(own_cores)
            .chain(vec![None; submitted]);
        let usual = machine.declared().cores();
        let slots = cores
            .map(|it| machine.slots_elsewhere().of(it.unwrap_or(usual)))
            .fold(0, u32::saturating_add);
        let own = own_cores.filter(|_| !arguments.detach && machine.slots() > 0).map(|cores| {
            let mut own = machine.clone();
            own.machine_cores = cores.and_then(NonZero::new).or(own.machine_cores);
            own
        });
        Ok(Self { sources, own, slots })
    }
}

/// The workers of these options end with the run.
fn group<const COUNT: usize>(name: &'static str, options: [&'static str; COUNT]) -> ArgGroup {
    ArgGroup::new(name).args(options).multiple(true).conflicts_with("detach")
}
