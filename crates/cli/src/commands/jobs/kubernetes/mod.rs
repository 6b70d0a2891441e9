//! `althing job kubernetes`: prints the Job whose pods are the workers of a job.

mod pod;

use std::num::NonZero;

use althing::jobs::Status;
use althing_command_jobs::resources::Resources;
use althing_command_jobs::stored::{Description, Parameters};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde_json::{Value, json};
use yaml_rust2::{YamlEmitter, YamlLoader};

use self::pod::PodArguments;
use super::connection::Connection;
use super::{limited, require};
use crate::failure::Failure;
use crate::global::GlobalArguments;
use crate::output::{Format, note, print_json, print_line};

/// What a worker needs beside its commands.
const WORKER_BYTES: u64 = 128 << 20;
/// The crashes for each pod after which Kubernetes gives up.
const CRASHES_MAX: u32 = 6;

/// Arguments of `althing job kubernetes`.
#[derive(Args, Debug)]
#[command(after_help = "\
Each pod asks for the --cores, --gpus and --memory of its tasks, and exits when the job has stopped.
It takes ALTHING_ENGINE and any other variables from a Secret, so the output has no password.

Example:
  althing job kubernetes thumbs --image tools:1 --workers 20 | kubectl apply -f -")]
pub(super) struct KubernetesArguments {
    /// Name of the job
    name: String,
    /// Image that has `althing` and the job's programs
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    image: String,
    /// Number of pods
    #[arg(long, value_name = "COUNT", default_value = "10")]
    workers: NonZero<u16>,
    /// Commands that run at the same time in a pod
    #[arg(short = 'j', long, value_name = "COUNT", default_value = "1")]
    slots: NonZero<u16>,
    /// Secret with the variables of the workers
    #[arg(long, value_name = "NAME", default_value = "althing")]
    secret: String,
    #[command(flatten)]
    pod: PodArguments,
}

pub(super) async fn print_job(
    global: &GlobalArguments,
    arguments: &KubernetesArguments,
) -> Result<(), Failure> {
    let KubernetesArguments { name, secret, .. } = arguments;
    let connection = Connection::open(global).await?;
    if connection.is_file() {
        return Err(Failure::usage("pods cannot reach the jobs in a file of this machine")
            .hint("submit the job with --engine and the URL of PostgreSQL, MySQL, Redis or etcd"));
    }
    let status = limited(global, require(&connection.althing.jobs(name), name)).await?;
    Description::of(&status)
        .ok_or_else(|| Failure::usage(format!("the tasks of `{name}` are not commands")))?;
    let job = arguments.describe(&status);
    if global.format() == Format::Json {
        return print_json(job);
    }
    let create =
        format!("kubectl create secret generic {secret} --from-literal=ALTHING_ENGINE=URL");
    note(global.format(), &format!("the pods need the engine's URL: {create}"));
    let documents = YamlLoader::load_from_str(&job.to_string()).expect("JSON is YAML");
    let mut text = String::new();
    YamlEmitter::new(&mut text).dump(&documents[0]).expect("a string takes any text");
    print_line(text)
}

impl KubernetesArguments {
    fn describe(&self, status: &Status) -> Value {
        let one_core = Resources { cores: 1, gpus: None, memory_bytes: 0 };
        let needs = Parameters::of(status).resources.unwrap_or(one_core);
        let for_slots = |amount: u64| amount.saturating_mul(self.slots.get().into());
        let mut resources = json!({ "requests": { "cpu": for_slots(needs.cores.into()) } });
        if needs.memory_bytes > 0 {
            let bytes = for_slots(needs.memory_bytes).saturating_add(WORKER_BYTES);
            resources["limits"]["memory"] = format!("{}Mi", bytes.div_ceil(1 << 20)).into();
        }
        if let Some(gpus @ 1..) = needs.gpus {
            resources["limits"]["nvidia.com/gpu"] = for_slots(gpus.into()).into();
        }
        // After one pod has succeeded, Kubernetes replaces no other. So all stay until the end.
        let command = [
            "althing",
            "work",
            &format!("--only={}", status.name),
            &format!("--slots={}", self.slots),
            "--until-done",
        ];
        // Without this key, a pod would look for the job in a file of its own.
        let engine = json!({ "secretKeyRef": { "name": self.secret, "key": "ALTHING_ENGINE" } });
        let container = json!({
            "name": "worker",
            "image": self.image,
            "command": command,
            "env": [{ "name": "ALTHING_ENGINE", "valueFrom": engine }],
            "envFrom": [{ "secretRef": { "name": self.secret } }],
            "resources": resources,
        });
        let name = status.name.to_lowercase().replace(['.', '_'], "-");
        let evictions =
            json!({ "action": "Ignore", "onPodConditions": [{ "type": "DisruptionTarget" }] });
        json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": { "name": format!("althing-{name:.46}-{:08x}", status.id) },
            "spec": {
                "parallelism": self.workers,
                "backoffLimit": CRASHES_MAX * u32::from(self.workers.get()),
                "podFailurePolicy": { "rules": [evictions] },
                "ttlSecondsAfterFinished": 600,
                "template": { "spec": self.pod.describe(container) },
            },
        })
    }
}
