//! The options of `althing job kubernetes` that equip each pod.

use clap::Args;
use serde_json::{Value, json};

const TAINT_EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

#[derive(Args, Debug)]
pub(super) struct PodArguments {
    /// Mount a volume claim, configmap/NAME, secret/NAME or a /PATH of the node; `:ro` at the end
    /// makes it read-only; can be repeated
    #[arg(long, value_name = "SOURCE:PATH", value_parser = parse_volume)]
    volume: Vec<Volume>,
    /// Limits of each pod, as in cpu=4,ephemeral-storage=20Gi; they replace those of its tasks
    #[arg(long, value_name = "NAME=AMOUNT", value_delimiter = ',', value_parser = parse_limit)]
    limits: Vec<(String, String)>,
    /// Allow the nodes with this taint, as in gpu=true:NoSchedule; can be repeated
    #[arg(long, value_name = "TAINT", value_parser = parse_toleration)]
    tolerate: Vec<Value>,
}

/// The entries of one volume in a pod and in its container, without their name.
#[derive(Clone, Debug)]
struct Volume {
    source: Value,
    mount: Value,
}

impl PodArguments {
    /// Returns the specification of a pod with this container.
    pub(super) fn describe(&self, mut container: Value) -> Value {
        let resources = &mut container["resources"];
        for (name, amount) in &self.limits {
            resources["limits"][name] = amount.as_str().into();
            // A request must not exceed its limit, and without one it is the limit.
            resources["requests"].as_object_mut().and_then(|requests| requests.remove(name));
        }

        let mut pod = json!({ "restartPolicy": "Never" });
        if !self.volume.is_empty() {
            pod["volumes"] = named(self.volume.iter().map(|volume| &volume.source));
            container["volumeMounts"] = named(self.volume.iter().map(|volume| &volume.mount));
        }
        if !self.tolerate.is_empty() {
            pod["tolerations"] = self.tolerate.clone().into();
        }
        pod["containers"] = json!([container]);
        pod
    }
}

fn named<'a>(entries: impl Iterator<Item = &'a Value>) -> Value {
    let name = |(number, mut entry): (u32, Value)| {
        entry["name"] = format!("volume-{number}").into();
        entry
    };
    (1..).zip(entries.cloned()).map(name).collect()
}

fn parse_volume(text: &str) -> Result<Volume, &'static str> {
    const EXPECTED: &str =
        "expected as in data:/data, configmap/settings:/etc/tool or /srv:/srv:ro";
    let (source, path, is_read_only) = match Vec::from_iter(text.split(':'))[..] {
        [source, path] | [source, path, "rw"] => (source, path, false),
        [source, path, "ro"] => (source, path, true),
        _ => return Err(EXPECTED),
    };
    if source.is_empty() || !path.starts_with('/') {
        return Err(EXPECTED);
    }

    let source = match source.split_once('/') {
        None => json!({ "persistentVolumeClaim": { "claimName": source } }),
        Some(("", _)) => json!({ "hostPath": { "path": source } }),
        Some(("configmap", name)) => json!({ "configMap": { "name": name } }),
        Some(("secret", name)) => json!({ "secret": { "secretName": name } }),
        Some(_) => return Err(EXPECTED),
    };
    Ok(Volume { source, mount: json!({ "mountPath": path, "readOnly": is_read_only }) })
}

fn parse_limit(text: &str) -> Result<(String, String), &'static str> {
    match text.trim().split_once('=') {
        Some((name, amount)) if !name.is_empty() && !amount.is_empty() => {
            Ok((name.to_owned(), amount.to_owned()))
        }
        _ => Err("expected as in cpu=4 or memory=8Gi"),
    }
}

/// Reads a taint as `kubectl taint` takes it.
fn parse_toleration(text: &str) -> Result<Value, &'static str> {
    let (pair, effect) = text.split_once(':').unwrap_or((text, ""));
    let is_effect = effect.is_empty() || TAINT_EFFECTS.contains(&effect);
    // An empty key would tolerate every taint.
    if pair.is_empty() || pair.starts_with('=') || !is_effect {
        return Err("expected KEY or KEY=VALUE, and then :NoSchedule or :NoExecute or nothing");
    }

    Ok(match pair.split_once('=') {
        Some((key, value)) => json!({ "key": key, "value": value, "effect": effect }),
        None => json!({ "key": pair, "operator": "Exists", "effect": effect }),
    })
}
