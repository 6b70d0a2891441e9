//! `althing kv get` and `althing kv list`: read a key or a range.

use std::io::IsTerminal as _;

use althing_etcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use althing_etcd_api::etcdserverpb::{RangeRequest, RangeResponse};
use clap::{Args, ValueEnum};

use super::keys::KeyArguments;
use super::show;
use super::store::KeyStore;
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::input;
use crate::input::NormalizingParser;
use crate::outcome::Outcome;
use crate::output::{Format, print, print_json, print_line, remark, shell_quote};

/// Arguments of `althing kv get`.
#[derive(Args, Debug)]
#[command(after_help = "\
Raw output is the exact value for a single key, and one `KEY<tab>VALUE` line per key for a range.
Exits with 3 if a single key does not exist. An empty range is not an error.

Examples:
  althing kv get greeting
  althing kv get --prefix config/ --limit 10
  althing kv get config/a config/m            from config/a up to, but excluding, config/m
  althing kv get --prefix '' --keys-only      all keys
  althing kv get --prefix jobs/ --sort-by create --order descend -o json
  althing kv get greeting --revision 7")]
pub(crate) struct GetArguments {
    #[command(flatten)]
    keys: KeyArguments,
    #[command(flatten)]
    options: RangeOptions,
}

/// Options of a range read, shared with `get` in a transaction.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct RangeOptions {
    /// Maximum number of keys; 0 for no limit
    #[arg(
        long,
        default_value_t = 0,
        value_parser = NormalizingParser(clap::value_parser!(i64).range(0..))
    )]
    pub(crate) limit: i64,
    /// Read at this revision; 0 for the latest
    #[arg(
        long,
        alias = "rev",
        default_value_t = 0,
        value_parser = NormalizingParser(clap::value_parser!(i64).range(0..))
    )]
    pub(crate) revision: i64,
    /// Omit the values
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with = "keys_only")]
    pub(crate) count_only: bool,
    /// Sort field; `create` and `modify` are revisions
    #[arg(long, value_parser = input::enum_parser::<SortBy>())]
    pub(crate) sort_by: Option<SortBy>,
    /// Sort order
    #[arg(long, value_parser = input::enum_parser::<Order>())]
    pub(crate) order: Option<Order>,
    /// Read the node's local state, which may be stale
    #[arg(long)]
    pub(crate) serializable: bool,
}

/// The values of `--sort-by`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum SortBy {
    Key,
    Version,
    Create,
    Modify,
    Value,
}

/// The values of `--order`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Order {
    Ascend,
    Descend,
}

impl RangeOptions {
    /// Builds the range request for `keys`.
    pub(crate) fn request(&self, keys: &KeyArguments) -> Result<RangeRequest, Failure> {
        let range = keys.key_range()?;
        let target = match self.sort_by.unwrap_or(SortBy::Key) {
            SortBy::Key => SortTarget::Key,
            SortBy::Version => SortTarget::Version,
            SortBy::Create => SortTarget::Create,
            SortBy::Modify => SortTarget::Mod,
            SortBy::Value => SortTarget::Value,
        };
        let order = match (self.order, self.sort_by) {
            (Some(Order::Descend), _) => SortOrder::Descend,
            (Some(Order::Ascend), _) | (None, Some(_)) => SortOrder::Ascend,
            (None, None) => SortOrder::None,
        };
        Ok(RangeRequest {
            key: range.key.into(),
            range_end: range.range_end.into(),
            limit: self.limit,
            revision: self.revision,
            sort_order: order.into(),
            sort_target: target.into(),
            serializable: self.serializable,
            keys_only: self.keys_only,
            count_only: self.count_only,
            ..RangeRequest::default()
        })
    }
}

/// Reads and prints the keys. Fails with `Kind::NotFound` if a single key is missing.
pub(crate) async fn run(
    global: &GlobalArguments,
    arguments: GetArguments,
) -> Result<Outcome, Failure> {
    let request = arguments.options.request(&arguments.keys)?;
    let store = KeyStore::open(global).await?;
    let denied = |failure| {
        store.describe_denial(failure, &arguments.keys.describe_access("read"), &arguments.keys.key)
    };
    let response = store.range(&request).await.map_err(denied)?;
    let is_single = arguments.keys.is_single();
    if is_single && response.count == 0 && !arguments.options.count_only {
        let key = &arguments.keys.key;
        let word = shell_quote(key);
        return Err(Failure::new(Kind::NotFound, format!("there is no key `{key}`"))
            .hint(format!("`althing kv list -- {word}` lists keys with this prefix")));
    }
    show(&response, &arguments.options, is_single, global.format())?;
    Ok(Outcome::Done)
}

/// Lists the keys under a prefix.
pub(crate) async fn list(global: &GlobalArguments, prefix: String) -> Result<Outcome, Failure> {
    let keys = KeyArguments { key: prefix, prefix: true, ..KeyArguments::default() };
    let options = RangeOptions { keys_only: true, ..RangeOptions::default() };
    run(global, GetArguments { keys, options }).await
}

fn show(
    response: &RangeResponse,
    options: &RangeOptions,
    is_single: bool,
    format: Format,
) -> Result<(), Failure> {
    match format {
        Format::Json => print_json(show::range_json(response)),
        Format::Table | Format::Raw if options.count_only => print_line(response.count),
        Format::Table => {
            print(show::pairs_table(&response.kvs, options.keys_only).as_bytes())?;
            if response.more {
                let shown = response.kvs.len();
                remark(format_args!("{shown} of {} keys; --limit 0 shows all", response.count));
            }
            Ok(())
        }
        Format::Raw if is_single && !options.keys_only => {
            print(&response.kvs.first().map(show::value).unwrap_or_default())?;
            // A pipe gets the exact bytes. A terminal needs a newline before the prompt.
            if std::io::stdout().is_terminal() { print(b"\n") } else { Ok(()) }
        }
        Format::Raw => print(&show::pairs_raw(&response.kvs, options.keys_only)),
    }
}
