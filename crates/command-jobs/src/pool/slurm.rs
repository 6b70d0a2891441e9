//! Reaches the nodes of a Slurm allocation with `srun`, whose standard streams carry the link.

use std::env;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

use super::Login;
use super::grant::{self, NodeResources};

/// The name of the step that runs tasks.
pub(super) const STEP_NAME: &str = "althing";
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

/// The starts of the variables that would reshape a step or a batch job, and by which `squeue` and
/// `scancel` would pass over a job.
const CLEARED_VARIABLE_PREFIXES: [&str; 6] =
    ["SLURM_", "SRUN_", "SQUEUE_", "SCANCEL_", "SBATCH_WAIT", "SBATCH_ARRAY"];
/// What follows `SLURM_` in those that lead to the cluster, or that only inform a task.
const KEPT_SLURM_VARIABLES: [&str; 9] =
    ["CONF", "JWT", "SACK", "CLUSTERS", "WORKING_CLUSTER", "SUBMIT_", "ARRAY_", "TMP", "SCRATCH"];
/// One process with all cores and all memory that the job has on its node.
const STEP_OPTIONS: &str =
    "--nodes=1 --ntasks=1 --overlap --whole --mem=0 --cpu-bind=none --mpi=none --export=ALL";

/// Returns the job in whose allocation this process runs.
pub(super) fn current_job_id() -> Option<String> {
    env::var("SLURM_JOB_ID").ok()
}

/// Returns whether this complaint of `srun` means that its job is over.
pub(super) fn is_job_ended_message(complaint: &str) -> bool {
    complaint.contains("Expired or invalid job")
}

/// Asks Slurm for the nodes of a job that runs.
pub(super) async fn nodes_of(job: &str) -> Result<Vec<Login>, String> {
    let listing = run_slurm_program("scontrol", &["--details", "show", "job", job]).await?;
    let mut nodes = Vec::new();
    for grant in grant::parse_job_listing(&listing, job) {
        let names = if grant.nodes.contains(['[', ',']) {
            run_slurm_program("scontrol", &["show", "hostnames", &grant.nodes]).await?
        } else {
            grant.nodes.clone()
        };
        nodes.extend(names.lines().map(|name| login_for_node(job, name, &grant)));
    }

    if nodes.is_empty() { Err(format!("Slurm's job {job} has no node")) } else { Ok(nodes) }
}

fn login_for_node(job: &str, name: &str, grant: &NodeResources) -> Login {
    let mut command = vec![
        "srun".to_owned(),
        format!("--job-name={STEP_NAME}"),
        format!("--jobid={job}"),
        format!("--nodelist={name}"),
    ];

    command.extend(STEP_OPTIONS.split(' ').map(String::from));
    // A step would otherwise ask one node for the GPUs of the whole job, or for those of one task.
    if !grant.devices.is_empty() {
        command.push(format!("--gres={}", grant.devices.join(",")));
    }
    // Slurm does not set this variable for a step.
    if grant.mebibytes > 0 {
        command.extend(["env".to_owned(), format!("SLURM_MEM_PER_NODE={}", grant.mebibytes)]);
    }

    command.push("sh".to_owned());
    Login { name: name.to_owned(), cores: Some(grant.cores), command, is_node: true }
}

pub(super) fn slurm_command(program: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        if is_cleared(&name.to_string_lossy()) {
            command.env_remove(name);
        }
    }
    command
}

fn is_cleared(variable: &str) -> bool {
    let is_kept = |rest: &str| KEPT_SLURM_VARIABLES.iter().any(|start| rest.starts_with(start));
    CLEARED_VARIABLE_PREFIXES.iter().any(|start| variable.starts_with(start))
        && !variable.strip_prefix("SLURM_").is_some_and(is_kept)
}

/// Returns the output of one of Slurm's programs, or its complaint.
pub(super) async fn run_slurm_program(program: &str, arguments: &[&str]) -> Result<String, String> {
    let answer =
        slurm_command(program).args(arguments).stdin(Stdio::null()).kill_on_drop(true).output();
    match tokio::time::timeout(ANSWER_TIMEOUT, answer).await {
        Err(_) => Err(format!("`{program}` does not answer")),
        Ok(Err(error)) => Err(format!("cannot run `{program}`: {error}")),
        Ok(Ok(output)) if output.status.success() => {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        }
        Ok(Ok(output)) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_flags_of_srun_choose_the_place_of_a_step() {
        for (line, is_placed) in [
            ("sort", true),
            ("-n 2 sort -r", true),
            ("-l grep -w x", true),
            ("-n 2 -N 2 sort", false),
            ("--exact sort", false),
        ] {
            let mut wrapper = std::process::Command::new("sh");
            wrapper.args(["-c", include_str!("srun.sh"), "srun", "--label"]).args(line.split(' '));
            let output = wrapper.env("ALTHING_SRUN", "echo").output().expect("a shell");
            let passed = String::from_utf8_lossy(&output.stdout);
            assert!(passed.ends_with(&format!("{line}\n")), "{passed}");
            assert_eq!(passed.contains("--nodelist="), is_placed, "{passed}");
        }
    }
}
