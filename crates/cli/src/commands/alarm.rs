//! `althing server alarm`: lists, raises and clears cluster alarms.

use std::collections::BTreeMap;

use althing_etcd_api::etcdserverpb::alarm_request::AlarmAction;
use althing_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use althing_etcd_api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;

use crate::client::{Client, Effect, list_members};
use crate::failure::{self, Failure};
use crate::global::GlobalArguments;
use crate::input;
use crate::outcome::Outcome;
use crate::output::{self, Format, print, print_json, print_line};

/// Subcommands of `althing server alarm`.
#[derive(Debug, Subcommand)]
pub(crate) enum AlarmCommand {
    /// List active alarms
    #[command(after_help = "Example:\n  althing server alarm list -o json")]
    List,
    /// Raise an alarm that restricts writes in the whole cluster
    #[command(after_help = "Example:\n  althing server alarm raise corrupt")]
    Raise(RaiseArguments),
    /// Clear alarms after fixing their cause
    #[command(after_help = "Example:\n  althing server alarm clear nospace")]
    #[command(alias = "delete")]
    Clear(ClearArguments),
}

/// Arguments of `althing server alarm raise`.
#[derive(Args, Debug)]
pub(crate) struct RaiseArguments {
    /// `nospace` rejects writes that need space; `corrupt` rejects all writes
    #[arg(value_parser = input::enum_parser::<Kind>())]
    kind: Kind,
    /// ID of the affected member, in hex [default: none]
    #[arg(long, value_name = "ID", value_parser = parse_member_id)]
    member: Option<u64>,
}

/// Arguments of `althing server alarm clear`.
#[derive(Args, Debug)]
pub(crate) struct ClearArguments {
    /// Clear only alarms of this kind
    #[arg(value_parser = input::enum_parser::<Kind>())]
    kind: Option<Kind>,
    /// Clear only alarms of this member ID, in hex
    #[arg(long, value_name = "ID", value_parser = parse_member_id)]
    member: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    Nospace,
    Corrupt,
}

impl From<Kind> for AlarmType {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Nospace => Self::Nospace,
            Kind::Corrupt => Self::Corrupt,
        }
    }
}

/// Runs an `althing server alarm` subcommand.
pub(crate) async fn run(
    global: &GlobalArguments,
    command: AlarmCommand,
) -> Result<Outcome, Failure> {
    let client = global.client()?;
    let alarms = match command {
        AlarmCommand::List => send_request(&client, AlarmRequest::default(), Effect::Read).await?,
        AlarmCommand::Raise(RaiseArguments { kind, member }) => {
            let kind = kind.into();
            let member_id = member.unwrap_or(0);
            match &set_alarm(&client, AlarmAction::Activate, kind, member_id).await?[..] {
                // An empty response means that the alarm was already active.
                [] => vec![AlarmMember { member_id, alarm: kind.into() }],
                raised => raised.to_vec(),
            }
        }
        AlarmCommand::Clear(filter) => clear(&client, &filter).await?,
    };
    let names = if alarms.is_empty() { BTreeMap::new() } else { fetch_member_names(&client).await };
    print_alarms(&alarms, &names, global.format()).map(|()| Outcome::Done)
}

/// Returns member names by ID. Returns an empty map on failure, because the output also shows IDs.
async fn fetch_member_names(client: &Client) -> BTreeMap<u64, String> {
    let members = client.call(Effect::Read, list_members).await.map(|response| response.members);
    members.unwrap_or_default().into_iter().map(|member| (member.id, member.name)).collect()
}

/// Clears the alarms that match the filter and returns them. The API clears one alarm of one member
/// per request.
async fn clear(client: &Client, filter: &ClearArguments) -> Result<Vec<AlarmMember>, Failure> {
    let raised = send_request(client, AlarmRequest::default(), Effect::Read).await?;
    let mut cleared = Vec::new();
    let mut unchanged = Vec::new();
    for AlarmMember { member_id, alarm } in raised {
        let is_of_kind = filter.kind.is_none_or(|kind| AlarmType::from(kind) as i32 == alarm);
        if is_of_kind && filter.member.is_none_or(|member| member == member_id) {
            let kind = AlarmType::try_from(alarm).unwrap_or_default();
            let done = set_alarm(client, AlarmAction::Deactivate, kind, member_id).await?;
            if done.is_empty() {
                unchanged.push(AlarmMember { member_id, alarm });
            }
            cleared.extend(done);
        }
    }
    if !unchanged.is_empty() {
        let left = send_request(client, AlarmRequest::default(), Effect::Read).await?;
        if unchanged.iter().any(|alarm| left.contains(alarm)) {
            // A member's NOSPACE alarm cannot be cleared while the member is still over its quota.
            return Err(Failure::new(failure::Kind::Other, "a member is still out of space").hint(
                "delete keys and run `althing server compact`, or restart with a larger --quota",
            ));
        }
    }
    Ok(cleared)
}

async fn set_alarm(
    client: &Client,
    action: AlarmAction,
    kind: AlarmType,
    member_id: u64,
) -> Result<Vec<AlarmMember>, Failure> {
    let request = AlarmRequest { action: action.into(), member_id, alarm: kind.into() };
    send_request(client, request, Effect::Write).await
}

async fn send_request(
    client: &Client,
    request: AlarmRequest,
    effect: Effect,
) -> Result<Vec<AlarmMember>, Failure> {
    let call = async |channel| MaintenanceClient::new(channel).alarm(request).await;
    Ok(client.call(effect, call).await?.alarms)
}

/// Prints the listed, raised or cleared alarms.
fn print_alarms(
    alarms: &[AlarmMember],
    names: &BTreeMap<u64, String>,
    format: Format,
) -> Result<(), Failure> {
    let rows = alarms.iter().map(|alarm| {
        let kind = AlarmType::try_from(alarm.alarm).unwrap_or(AlarmType::None);
        let name = names.get(&alarm.member_id).filter(|name| !name.is_empty());
        (kind.as_str_name().to_lowercase(), format!("{:x}", alarm.member_id), name)
    });
    match format {
        Format::Json => {
            let alarms = rows.map(|(kind, member, name)| {
                let mut alarm = json!({ "kind": kind, "member": member });
                if let Some(name) = name {
                    alarm["name"] = json!(name);
                }
                alarm
            });
            print_json(json!({ "alarms": alarms.collect::<Vec<_>>() }))
        }
        Format::Raw => {
            let lines = rows.map(|(kind, member, _)| format!("{kind}\t{member}\n"));
            print(lines.collect::<String>().as_bytes())
        }
        Format::Table if alarms.is_empty() => print_line("no alarms"),
        Format::Table => {
            let mut table = output::table(&["alarm", "member", "name"]);
            table.add_rows(
                rows.map(|(kind, member, name)| [kind, member, name.cloned().unwrap_or_default()]),
            );
            print(output::table_text(&table).as_bytes())
        }
    }
}

fn parse_member_id(text: &str) -> Result<u64, String> {
    let text = &input::normalize(text);
    let digits = text.strip_prefix("0x").unwrap_or(text);
    u64::from_str_radix(digits, 16).map_err(|_| "expected a hexadecimal number".to_owned())
}
