//! One batch job that holds a node, and that does not outlive this process.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Child;
use tokio::time::timeout;

use super::slurm::{self, ANSWER_TIMEOUT, STEP_NAME};

/// Submits the job, and cancels it at the end of its input. The kernel closes that even after
/// SIGKILL.
/// A submission that has timed out can still arrive, and only its name finds that job.
const SUBMIT_AND_CANCEL_SCRIPT: &str = r#"trap '' HUP INT TERM PIPE
said=$(sbatch --job-name="$0" "$@" 2>&1 </dev/null)
job=$(printf '%s\n' "$said" | sed -n 's/^\([0-9][0-9]*\)\(;.*\)*$/\1/p' | tail -n 1)
printf '%s\n%s\n' "$job" "$said"
exec >/dev/null
case $job:$said in
    :*'timed out'*) sleep 2; set -- --user="$(id -u)" --name="$0" ;;
    :*) exit ;;
    *) read -r nothing; set -- "$job" ;;
esac
for pause in 1 2 4 8 16 32 64 128 256; do
    scancel "$@" && [ -n "$job" -o $pause -gt 8 ] && exit
    sleep $pause
done
"#;

/// The batch script. It ends when no step runs tasks, as after a crash of the submitter's machine.
const BATCH_SCRIPT: &str = r#"while sleep 120; do
    steps=$(squeue --noheader --steps --jobs="$SLURM_JOB_ID" --format=%j) || continue
    printf '%s\n' "$steps" | grep -qx STEP_NAME || break
done"#;

/// Maximum wait for `scancel`, which goes on after that.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// Dropping it cancels the job.
pub(super) struct Allocation {
    pub(super) id: String,
    guard: Child,
}

impl Allocation {
    /// Fails with what `sbatch` has said.
    pub(super) async fn submit(job: &str, options: &[String]) -> Result<Self, String> {
        let name = format!("althing-{job}-{:08x}", rand::random::<u32>());
        let submit = async {
            let mut command = slurm::slurm_command("sh");
            command.args(["-c", SUBMIT_AND_CANCEL_SCRIPT, &name]).args(options).args([
                "--parsable",
                "--nodes=1",
                "--no-requeue",
            ]);
            command
                .arg(format!("--wrap={}", BATCH_SCRIPT.replace("STEP_NAME", STEP_NAME)))
                .process_group(0);

            let mut guard = command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()?;

            let mut said = BufReader::new(guard.stdout.take().expect("it is a pipe").take(4096));
            let mut text = String::new();
            if said.read_line(&mut text).await? > 1 {
                return Ok(Self { id: text.trim().to_owned(), guard });
            }
            said.read_to_string(&mut text).await?;
            Err(std::io::Error::other(text.trim().replace('\n', "; ")))
        };

        let submitted =
            timeout(ANSWER_TIMEOUT, submit).await.or(Err("`sbatch` does not answer"))?;
        submitted.map_err(|error| error.to_string())
    }

    pub(super) async fn cancel(mut self) {
        // Waiting for the guard closes its input, upon which it cancels the job.
        let _ = timeout(CANCEL_TIMEOUT, self.guard.wait()).await;
    }
}
