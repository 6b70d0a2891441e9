//! `althing lock list` and `althing lock show`: resources with their holders and waiters.

use std::time::Duration;

use althing::engine::{Kind, Resource};
use althing::kv::is_listed;
use althing::{Althing, ErrorKind, Member};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::semaphore;
use crate::failure::{self, Failure};
use crate::global::GlobalArguments;
use crate::input;
use crate::outcome::Outcome;
use crate::output::{self, Format, json_bytes, print, print_json, printable, printable_truncated};

/// The verbs of `althing lock`.
#[derive(Debug, Subcommand)]
pub(crate) enum LockVerb {
    /// List locks and elections with their holders and waiters
    List(LocksArguments),
    /// Show the holder and the waiters of one lock or election
    #[command(after_help = "\
Exits with 3 if nobody holds the lock.

Example:
  althing lock show jobs/nightly")]
    Show {
        /// Name of the lock
        name: String,
        /// Show only this kind: lock, rwlock, semaphore, election, group or barrier
        #[arg(long, value_parser = parse_kind)]
        kind: Option<Kind>,
    },
}

/// Arguments of `althing lock list`.
#[derive(Args, Debug)]
#[command(after_help = "\
Lists locks, read-write locks, semaphores, elections, groups and barriers with their wait queues.
The state of a member is `holds` or `waits`. It is `there` in a group. A library's member of a
semaphore is `in line`, because only that program knows the number of permits.

If the engine or your permissions do not allow listing, PREFIX is looked up as an exact name.
The prefix `althing` lists what Althing's own workers, jobs and schedules hold.

Examples:
  althing lock list --engine redis://localhost
  althing lock list jobs/ --kind lock
  althing lock list -o json | jq '.lines[].places[] | select(.state == \"waits\")'")]
pub(crate) struct LocksArguments {
    /// List only names with this prefix
    #[arg(default_value = "")]
    prefix: String,
    /// List only this kind: lock, rwlock, semaphore, election, group or barrier
    #[arg(long, value_parser = parse_kind)]
    kind: Option<Kind>,
}

/// Runs `althing lock list` or `althing lock show`.
pub(crate) async fn run_verb(global: &GlobalArguments, verb: LockVerb) -> Result<Outcome, Failure> {
    let listing = match verb {
        LockVerb::List(arguments) => {
            let mut listing = list(global, &arguments).await?;
            listing.retain(|(resource, _)| is_listed(resource.name(), &arguments.prefix));
            listing
        }
        LockVerb::Show { name, kind } => {
            let listing = look_up_exact_name(&global.connect().await?, &name, kind).await?;
            if listing.is_empty() {
                return Err(Failure::new(
                    failure::Kind::NotFound,
                    format!("nobody holds `{name}`"),
                )
                .hint("`althing lock list` shows the locks that are held"));
            }
            listing
        }
    };
    print_listing(&listing, global.format())
}

/// Returns the wait queues that match the filters.
async fn list(global: &GlobalArguments, arguments: &LocksArguments) -> Result<Listing, Failure> {
    let althing = global.connect().await?;
    let listing = match althing.list_resources().await {
        Ok(resources) => {
            let is_wanted = |resource: &Resource| {
                resource.name().starts_with(&arguments.prefix)
                    && arguments.kind.is_none_or(|kind| kind == resource.kind())
            };
            let mut listing = Vec::new();
            for resource in resources.into_iter().filter(is_wanted) {
                let members = members_with_state(&althing, &resource).await?;
                listing.push((resource, members));
            }
            listing
        }
        // Listing is denied or unsupported, but looking up one exact name may work.
        Err(error) if !arguments.prefix.is_empty() && is_refusal(&error) => {
            // An argument that ends in `/` is meant as a prefix, so finding nothing proves nothing.
            let is_prefix = arguments.prefix.ends_with('/');
            let listing = match look_up_exact_name(&althing, &arguments.prefix, arguments.kind)
                .await
            {
                Ok(listing) if is_prefix && listing.is_empty() => return Err(error.into()),
                Err(failure) if failure.kind == failure::Kind::Denied => return Err(error.into()),
                found => found?,
            };
            if global.format() == Format::Table {
                let name = printable(arguments.prefix.as_bytes());
                output::remark(format_args!("cannot list all names; showing only `{name}`"));
            }
            listing
        }
        Err(error) => return Err(error.into()),
    };
    // A queue may have become empty since it was listed.
    Ok(listing.into_iter().filter(|(_, members)| !members.is_empty()).collect())
}

fn print_listing(listing: &Listing, format: Format) -> Result<Outcome, Failure> {
    match format {
        Format::Json => print_json(as_json(listing)),
        Format::Table => print(as_table(listing).as_bytes()),
        Format::Raw => print(as_raw(listing).as_bytes()),
    }?;
    Ok(Outcome::Done)
}

type Listing = Vec<(Resource, Vec<(Member, MemberState)>)>;

/// Looks up a name for one kind or for all. Permissions and support can differ by kind, so a
/// refusal counts only if every kind is refused.
async fn look_up_exact_name(
    althing: &Althing,
    name: &str,
    wanted: Option<Kind>,
) -> Result<Listing, Failure> {
    let mut listing = Vec::new();
    let mut refusal = None;
    for kind in Kind::ALL.into_iter().filter(|kind| wanted.is_none_or(|wanted| wanted == *kind)) {
        let resource = Resource::new(kind, name)?;
        match members_with_state(althing, &resource).await {
            Ok(members) => listing.push((resource, members)),
            Err(error) if is_refusal(&error) => refusal = Some(error),
            Err(error) => return Err(error.into()),
        }
    }
    match refusal {
        Some(error) if listing.is_empty() => Err(error.into()),
        _ => Ok(listing.into_iter().filter(|(_, members)| !members.is_empty()).collect()),
    }
}

fn is_refusal(error: &althing::Error) -> bool {
    matches!(error.kind(), ErrorKind::Denied | ErrorKind::Unsupported)
}

/// A member's state in its wait queue: `holds`, `waits`, `there` or `in line`.
type MemberState = &'static str;

async fn members_with_state(
    althing: &Althing,
    resource: &Resource,
) -> Result<Vec<(Member, MemberState)>, althing::Error> {
    let members = althing.list_members(resource.kind(), resource.name()).await?;
    let holders = resource.kind().holders(&members);
    let holders_for = |member| holders.or_else(|| semaphore::permits_of(member));
    let state = |(position, member)| match holders_for(member) {
        _ if resource.kind() == Kind::Group => "there",
        Some(holders) if position < holders => "holds",
        Some(_) => "waits",
        None => "in line",
    };
    let states: Vec<MemberState> = members.iter().enumerate().map(state).collect();
    Ok(members.into_iter().zip(states).collect())
}

fn as_json(resources: &[(Resource, Vec<(Member, MemberState)>)]) -> Value {
    let member = |(member, state): &(Member, MemberState)| {
        json!({
            "token": member.token.number(),
            "state": state,
            "owner": json_bytes(&member.payload),
            "seconds": member.age.map(|age| age.as_secs()),
        })
    };
    let resource = |(resource, members): &(Resource, Vec<(Member, MemberState)>)| {
        let members: Vec<Value> = members.iter().map(member).collect();
        json!({ "kind": resource.kind().word(), "name": resource.name(), "places": members })
    };
    json!({ "lines": resources.iter().map(resource).collect::<Vec<_>>() })
}

fn as_table(resources: &[(Resource, Vec<(Member, MemberState)>)]) -> String {
    const OWNER_COLUMNS_MAX: usize = 40;
    let mut table = output::table(&["kind", "name", "state", "owner", "age", "token"]);
    for (resource, members) in resources {
        for (member, state) in members {
            let age = member.age.map_or_else(|| "-".to_owned(), format_age);
            let owner = printable_truncated(&member.payload, OWNER_COLUMNS_MAX);
            let kind = resource.kind().word();
            let token = member.token.to_string();
            table.add_row([kind, resource.name(), state, &owner, &age, &token]);
        }
    }
    output::table_text(&table)
}

fn as_raw(resources: &[(Resource, Vec<(Member, MemberState)>)]) -> String {
    let mut text = String::new();
    for (resource, members) in resources {
        for (member, state) in members {
            let kind = resource.kind().word();
            let name = resource.name();
            let owner = printable(&member.payload);
            text.push_str(&format!("{kind}\t{name}\t{state}\t{}\t{owner}\n", member.token));
        }
    }
    text
}

/// Formats an age in its largest unit, rounded down: `41s`, `7m`, `3h`, `12d`.
fn format_age(age: Duration) -> String {
    match age.as_secs() {
        seconds @ 0..60 => format!("{seconds}s"),
        seconds @ 60..3600 => format!("{}m", seconds / 60),
        seconds @ 3600..86_400 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

fn parse_kind(word: &str) -> Result<Kind, String> {
    input::parse_normalized(word).map_err(|error: althing::Error| error.message().to_owned())
}
