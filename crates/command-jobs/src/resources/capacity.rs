//! Finds what this process may use, within its container and its Slurm allocation.

use std::env;
use std::time::Duration;

use althing_text::format_size;
use althing_work::work::Slots;
use tokio::process::Command;

use super::{GPU_VARIABLE, Resources};

/// How long `nvidia-smi` may take. A broken driver can make it hang.
const GPU_LISTING_TIMEOUT: Duration = Duration::from_secs(30);

/// What the user says that a machine has, in place of what is found.
#[derive(Clone, Copy, Debug, Default)]
pub struct Declared {
    pub cores: Option<u32>,
    pub memory_bytes: Option<u64>,
}

impl Declared {
    pub fn cores(&self) -> u32 {
        self.cores.unwrap_or_else(Slots::cores)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Capacity {
    /// Workers with the same scope share one account.
    pub(super) scope: String,
    /// The cores of this worker, and those of all workers in its scope.
    pub(super) own_cores: u32,
    pub(super) cores: u32,
    pub(super) gpus: Vec<String>,
    pub(super) memory_bytes: u64,
}

impl Capacity {
    pub(crate) async fn detect(
        machine: &str,
        declared: Declared,
        listed_gpus: Option<String>,
        needs: Resources,
    ) -> Self {
        // Each allocation has its own resources, and so has a task that starts a job itself.
        let mut owners = vec!["SLURM_JOB_ID", "ALTHING_JOB", "ALTHING_SEQ"];
        owners.extend(declared.cores.is_none().then_some("SLURM_STEP_ID"));
        let owners = Vec::from_iter(owners.iter().map(|name| env::var(name).unwrap_or_default()));

        let granted = slurm_limit("SLURM_CPUS_ON_NODE").and_then(|count| count.try_into().ok());
        let cores = declared.cores.or(granted).unwrap_or_else(Slots::cores);

        Self {
            scope: format!("{machine}/{}", owners.join("/")),
            own_cores: declared.cores(),
            cores,
            gpus: if needs.gpus > Some(0) { detect_gpus(listed_gpus).await } else { Vec::new() },
            memory_bytes: declared.memory_bytes.unwrap_or_else(|| memory_bytes(cores)),
        }
    }

    /// Returns how many tasks fit at the same time, or why none does.
    pub(crate) fn tasks_max(&self, needs: Resources) -> Result<u32, String> {
        let count: fn(u64) -> String = |count| count.to_string();
        let kinds = [
            ("--cores", needs.cores.into(), self.own_cores.into(), count),
            ("--gpus", needs.gpus.unwrap_or(0).into(), self.gpus.len() as u64, count),
            ("--memory", needs.memory_bytes, self.memory_bytes, format_size),
        ];
        kinds.into_iter().try_fold(u32::MAX, |most, (flag, needed, present, show)| {
            match present.checked_div(needed) {
                Some(0) => Err(format!(
                    "a task with {flag} {} does not fit, because the machine has {}",
                    show(needed),
                    show(present)
                )),
                tasks => {
                    Ok(tasks.and_then(|tasks| tasks.try_into().ok()).unwrap_or(most).min(most))
                }
            }
        })
    }
}

async fn detect_gpus(listed: Option<String>) -> Vec<String> {
    if let Some(listed) = listed.or_else(|| env::var(GPU_VARIABLE).ok()) {
        // CUDA reads up to the first invalid name, such as -1 or Slurm's `NoDevFiles`.
        let is_valid = |name: &&str| {
            name.parse::<u32>().is_ok() || name.starts_with("GPU-") || name.starts_with("MIG-")
        };
        return listed.split(',').map(str::trim).take_while(is_valid).map(str::to_owned).collect();
    }

    // Slurm sets the variable if it has granted any.
    if env::var_os("SLURM_JOB_ID").is_some() {
        return Vec::new();
    }

    let listing = Command::new("nvidia-smi").arg("-L").kill_on_drop(true).output();
    let Ok(Ok(listing)) = tokio::time::timeout(GPU_LISTING_TIMEOUT, listing).await else {
        return Vec::new();
    };
    let lines =
        listing.stdout.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"GPU "));
    (0..lines.count()).map(|index| index.to_string()).collect()
}

fn memory_bytes(cores: u32) -> u64 {
    let for_cores = slurm_limit("SLURM_MEM_PER_CPU").map(|each| each.saturating_mul(cores.into()));
    let granted = slurm_limit("SLURM_MEM_PER_NODE")
        .or(for_cores)
        .map(|mebibytes| mebibytes.saturating_mul(1 << 20));
    granted.into_iter().chain(althing_os::process::memory_limit()).min().unwrap_or(u64::MAX)
}

/// Reads a variable of Slurm, for which zero means no limit.
fn slurm_limit(variable: &str) -> Option<u64> {
    env::var(variable).ok()?.parse().ok().filter(|number| *number > 0)
}
