//! The process that `althing run` starts on another machine, through ssh or Slurm.

use std::time::Duration;

use althing_command_jobs::host::{
    AGENT_FLAG, AGENT_VERSION, AGENT_VERSION_FLAG, ATTACH_FLAG, attach,
};
use clap::Parser;

use super::machine::MachineArguments;
use crate::failure::{Failure, Kind};
use crate::outcome::Outcome;
use crate::output::print_line;
use crate::runtime::{block_on, block_on_all_cores};

/// The settings that the machine's variables give to any worker.
#[derive(Parser)]
struct Settings {
    #[command(flatten)]
    machine: MachineArguments,
}

/// Acts as the agent if this process was started as one.
pub(crate) fn run_if_agent() -> Option<Result<Outcome, Failure>> {
    let result = match std::env::args_os().nth(1)?.to_str()? {
        AGENT_VERSION_FLAG => print_line(AGENT_VERSION),
        AGENT_FLAG => block_on_all_cores(serve()),
        ATTACH_FLAG => block_on(relay()),
        _ => return None,
    };
    Some(result.map(|()| Outcome::Done))
}

async fn serve() -> Result<(), Failure> {
    let (host, commands) = Settings::parse_from(["althing"]).machine.start_host(Duration::ZERO)?;
    althing_spawn::task(async move {
        commands.stops.reach(1).await;
        commands.worker.stop();
    });

    let milliseconds = argument(4).and_then(|text| text.parse().ok());
    let served = match argument(2).zip(argument(3)).zip(milliseconds) {
        Some(((name, job_socket), grace)) => {
            host.serve_session(&name, &job_socket, Duration::from_millis(grace)).await
        }
        None => host.serve_standard_streams().await,
    };
    served
        .map_err(|error| Failure::new(Kind::Other, "cannot use the standard streams").cause(error))
}

async fn relay() -> Result<(), Failure> {
    let attached = attach(&argument(2).unwrap_or_default()).await;
    attached.map_err(|error| Failure::new(Kind::Other, "its worker has ended").cause(error))
}

fn argument(position: usize) -> Option<String> {
    std::env::args_os().nth(position)?.into_string().ok()
}
