//! The options that `althing run` and `althing work` share.

use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use althing::Althing;
use althing::work::Worker;
use althing_command_jobs::host::{Host, HostSettings};
use althing_command_jobs::resources::{Declared, SlotCount};
use althing_command_jobs::sent::FileSettings;
use althing_command_jobs::worker::Machine;
use althing_text::quantities::parse_memory;
use clap::Args;

use crate::failure::Failure;
use crate::output::warn;
use crate::peer::PeerAddress;
use crate::worker::CommandWorker;

/// The options of a process that runs tasks.
#[derive(Args, Clone, Debug)]
pub(super) struct MachineArguments {
    /// Commands that run at the same time on a machine; `+N`, `-N` and `N%` count from the cores,
    /// and 0 leaves all to other workers [default: the number of cores]
    #[arg(short = 'j', long, alias = "jobs", value_name = "COUNT")]
    #[arg(short_alias = 'P', alias = "max-procs", allow_negative_numbers = true)]
    #[arg(value_parser = parse_slots)]
    slots: Option<SlotCount>,
    /// Name of this machine in results and for --sticky [default: the host name]
    #[arg(long, value_name = "NAME")]
    machine: Option<String>,
    #[command(flatten)]
    pub(super) address: PeerAddress,
    /// Room for the files of --send, in althing/sent under XDG_CACHE_HOME or ~/.cache
    #[arg(long, value_name = "SIZE", default_value = "50GiB", env = "ALTHING_CACHE_SIZE")]
    #[arg(value_parser = crate::settings::size::parse)]
    cache_size: u64,
    /// Cores that tasks may use here [default: those of the machine, container or allocation]
    #[arg(long, value_name = "COUNT", env = "ALTHING_CORES")]
    pub(super) machine_cores: Option<NonZero<u32>>,
    /// Memory that tasks may use here [default: that of the machine, container or allocation]
    #[arg(long, value_name = "SIZE", env = "ALTHING_MEMORY", value_parser = parse_memory)]
    machine_memory: Option<u64>,
}

impl MachineArguments {
    pub(super) fn slots(&self) -> u32 {
        self.slots.unwrap_or(SlotCount::CORES).of(self.declared().cores())
    }

    /// Returns the slots of the machines that take the place of this one, also under `-j 0`.
    pub(super) fn slots_elsewhere(&self) -> SlotCount {
        self.slots.filter(|it| *it != SlotCount::Exactly(0)).unwrap_or(SlotCount::CORES)
    }

    pub(super) fn declared(&self) -> Declared {
        Declared { cores: self.machine_cores.map(NonZero::get), memory_bytes: self.machine_memory }
    }

    /// From here on, signals no longer end the process.
    pub(super) fn start(
        &self,
        althing: &Althing,
        grace: Duration,
    ) -> Result<(Arc<Machine>, CommandWorker), Failure> {
        let (host, commands) = self.start_host(grace)?;
        Ok((Machine::new(althing, host, warn), commands))
    }

    pub(super) fn start_host(
        &self,
        grace: Duration,
    ) -> Result<(Arc<Host>, CommandWorker), Failure> {
        let host = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        let name = self.machine.clone().unwrap_or_else(host);
        let commands = CommandWorker::new(Worker::new(self.slots()).machine(&name).grace(grace))?;
        let settings = HostSettings {
            name,
            slots: self.slots(),
            worker: commands.worker.clone(),
            runner: commands.runner.clone(),
            has_grace: !grace.is_zero(),
            files: FileSettings { address: self.address.get(), cache_bytes: self.cache_size },
            declared: self.declared(),
        };
        Ok((Host::new(settings), commands))
    }
}

fn parse_slots(text: &str) -> Result<SlotCount, &'static str> {
    let number = |text: &str| text.parse::<u16>().or(Err("expected as in 4, +2, -1 or 50%"));
    Ok(match (text.strip_suffix('%'), text.split_at_checked(1)) {
        (Some(share), _) => SlotCount::PercentOfCores(number(share)?),
        (None, Some(("+", more))) => SlotCount::CoresPlus(number(more)?.into()),
        (None, Some(("-", fewer))) => SlotCount::CoresPlus(-i32::from(number(fewer)?)),
        _ => SlotCount::Exactly(number(text)?),
    })
}

#[test]
fn a_sign_or_a_share_counts_from_the_cores() {
    let slots = ["0", "3", "+0", "+3", "-1", "-9", "50%", "1%", "200%"]
        .map(|it| parse_slots(it).map(|it| it.of(8)));
    assert_eq!(slots, [0, 3, 8, 11, 7, 1, 4, 1, 16].map(Ok));
    assert!(["", "%", "1.5", "all"].iter().all(|it| parse_slots(it).is_err()));
}
