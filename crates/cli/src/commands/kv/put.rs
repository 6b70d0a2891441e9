//! `althing kv put`: writes a key.

use std::io::Read as _;

use althing_etcd_api::etcdserverpb::PutRequest;
use clap::Args;

use super::show;
use super::store::KeyStore;
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::lease_id;
use crate::outcome::Outcome;
use crate::output::{Format, print, print_json, print_line, warn};

/// Maximum bytes read from standard input. No server accepts a larger value.
const VALUE_BYTES_MAX: u64 = 64 << 20;

/// Arguments of `althing kv put`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  althing kv put greeting hello
  althing kv put --prev greeting 'good morning'
  althing kv put config/app - < app.toml
  althing kv put --lease $(althing server lease grant 60s -o raw) workers/1 busy
  althing kv put -- -key-with-a-dash value")]
pub(crate) struct PutArguments {
    /// Key to write
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key: String,
    /// Value to write; `-` reads standard input, byte for byte
    #[arg(allow_negative_numbers = true)]
    value: String,
    /// Attach the key to this lease ID, in hex
    #[arg(long, value_name = "ID", value_parser = lease_id::parse)]
    lease: Option<i64>,
    /// Print the previous value
    #[arg(long, alias = "prev-kv")]
    prev: bool,
}

/// Writes the key and prints the new revision.
pub(crate) async fn run(
    global: &GlobalArguments,
    arguments: PutArguments,
) -> Result<Outcome, Failure> {
    let value = if arguments.value == "-" {
        read_value_from_stdin()?
    } else {
        arguments.value.into_bytes()
    };
    let request = PutRequest {
        key: arguments.key.clone().into_bytes().into(),
        value: value.into(),
        lease: arguments.lease.unwrap_or_default(),
        prev_kv: arguments.prev,
        ..PutRequest::default()
    };
    let store = KeyStore::open(global).await?;
    let access = if arguments.prev { "read and write" } else { "write" };
    let denied = |failure| store.describe_denial(failure, access, &arguments.key);
    let response = store.put(&request).await.map_err(denied)?;
    let previous = response.prev_kv.as_slice();
    match global.format() {
        Format::Json => print_json(show::put_json(&response))?,
        Format::Raw if arguments.prev => {
            print(&previous.first().map(show::value).unwrap_or_default())?;
        }
        Format::Raw => print_line(show::revision(response.header.as_ref()))?,
        Format::Table => {
            print_line(format!("OK  revision {}", show::revision(response.header.as_ref())))?;
            if !previous.is_empty() {
                print(show::pairs_table(previous, false).as_bytes())?;
            }
        }
    }
    Ok(Outcome::Done)
}

fn read_value_from_stdin() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    let mut input = std::io::stdin().lock().take(VALUE_BYTES_MAX + 1);
    input.read_to_end(&mut value).map_err(|error| {
        Failure::new(Kind::Other, "cannot read the value from standard input").cause(error)
    })?;
    if value.len() as u64 > VALUE_BYTES_MAX {
        return Err(Failure::usage("the value on standard input is larger than 64 MiB")
            .hint("store the data elsewhere and write a reference to it"));
    }
    if althing_text::has_mark(&value) {
        warn("the value starts with a byte order mark (BOM), which is stored with it");
    }
    Ok(value)
}
