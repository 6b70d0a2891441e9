//! `althing server member`: changes cluster membership and transfers leadership.

mod add;
mod show;

use althing_etcd_api::etcdserverpb as pb;
use clap::{Args, Subcommand};
use pb::cluster_client::ClusterClient;
use pb::maintenance_client::MaintenanceClient;

use self::add::AddArguments;
use self::show::Members;
use crate::client::{Address, Client, Effect};
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::outcome::Outcome;
use crate::output::print_item;

/// Subcommands of `althing server member`.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List members
    List,
    /// Show a member
    #[command(after_help = "Example:\n  althing server member show n2")]
    Show(MemberArgument),
    /// Add a member and print the command that starts it
    Add(AddArguments),
    /// Remove a member permanently
    #[command(after_help = "\
The removed node stops itself if it is running. Its data cannot be reused. To bring the machine
back, add it as a new member with an empty data folder; it can keep its name.

Examples:
  althing server member delete n2
  althing server member delete 9d2c81a0b5e3f747")]
    #[command(alias = "remove")]
    Delete(MemberArgument),
    /// Change a member's peer address
    #[command(after_help = "Example:\n  althing server member update n2 --peer 10.0.0.7:2380")]
    Update {
        #[command(flatten)]
        member: MemberArgument,
        /// New peer address
        #[arg(long, value_name = "HOST:PORT")]
        peer: Address,
    },
    /// Promote a learner that has caught up to a voter
    #[command(after_help = "Example:\n  althing server member promote n4")]
    Promote(MemberArgument),
    /// Transfer leadership to a member, e.g. before stopping the leader
    #[command(after_help = "Example:\n  althing server member move-leader n2")]
    MoveLeader(MemberArgument),
}

/// The argument that selects one member.
#[derive(Args, Debug)]
pub(crate) struct MemberArgument {
    /// Member name or ID, as shown by `althing server member list`
    #[arg(value_name = "NAME|ID")]
    name_or_id: String,
}

/// Runs an `althing server member` subcommand and prints the resulting member list.
pub(crate) async fn run(
    global: &GlobalArguments,
    command: MemberCommand,
) -> Result<Outcome, Failure> {
    let client = global.client()?;
    let format = global.format();
    let members = Members::fetch(&client).await?;
    let after = match command {
        MemberCommand::List => members,
        MemberCommand::Show(member) => {
            let fields = ["name", "id", "role", "started", "peer_urls", "client_urls"];
            print_item(format, &fields, &show::as_json(members.find(&member.name_or_id)?))?;
            return Ok(Outcome::Done);
        }
        MemberCommand::Add(arguments) => {
            return add::run(&client, members, arguments, format).await;
        }
        MemberCommand::Delete(member) => {
            global.store.name_at_exit();
            let id = members.find(&member.name_or_id)?.id;
            let removed = send_change(&client, |mut stub: Stub| async move {
                stub.member_remove(pb::MemberRemoveRequest { id }).await
            });
            // Use the list in the response: the endpoint may be the removed member, which then
            // stops.
            Members::new(removed.await?.members)
        }
        MemberCommand::Update { member, peer } => {
            let member = members.find(&member.name_or_id)?;
            let peer_ur_ls = vec![format!("{}{peer}", members.scheme())];
            let request = pb::MemberUpdateRequest { id: member.id, peer_ur_ls };
            send_change(&client, |mut stub: Stub| {
                let request = request.clone();
                async move { stub.member_update(request).await }
            })
            .await?;
            Members::fetch(&client).await?
        }
        MemberCommand::Promote(member) => {
            let id = members.find(&member.name_or_id)?.id;
            send_change(&client, |mut stub: Stub| async move {
                stub.member_promote(pb::MemberPromoteRequest { id }).await
            })
            .await?;
            Members::fetch(&client).await?
        }
        MemberCommand::MoveLeader(member) => {
            transfer_leadership(&client, &members, members.find(&member.name_or_id)?.id).await?;
            Members::fetch(&client).await?
        }
    };
    after.show(format).map(|()| Outcome::Done)
}

type Stub = ClusterClient<crate::transport::Channel>;

/// Sends a membership change. If the response is lost, the change may have been applied.
async fn send_change<T, F>(
    client: &Client,
    request: impl Fn(Stub) -> F + Sync,
) -> Result<T, Failure>
where
    T: Send + 'static,
    F: Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send,
{
    let outcome = client.call(Effect::Write, |channel| request(ClusterClient::new(channel))).await;
    outcome.map_err(hint_if_outcome_unknown)
}

fn hint_if_outcome_unknown(failure: Failure) -> Failure {
    match failure.kind {
        Kind::Unknown => {
            failure.hint("`althing server member list` shows whether the change was applied")
        }
        _ => failure,
    }
}

/// Transfers leadership to member `id`. The request goes to the leader, as no other member accepts
/// it.
async fn transfer_leadership(client: &Client, members: &Members, id: u64) -> Result<(), Failure> {
    let status = client
        .call(Effect::Read, |channel| async move {
            MaintenanceClient::new(channel).status(pb::StatusRequest {}).await
        })
        .await?;
    let leader = members.all().iter().find(|member| member.id == status.leader);
    let address = leader.and_then(|leader| leader.api_urls().iter().find_map(|u| u.parse().ok()));
    let Some(address) = address else {
        let hint = "`althing server status` shows which nodes are up; a majority is required";
        return Err(Failure::new(Kind::NoLeader, "the cluster has no known leader").hint(hint));
    };
    let request = pb::MoveLeaderRequest { target_id: id };
    let leader = client.for_endpoint(address);
    let moved = leader.call(Effect::Write, async |channel| {
        MaintenanceClient::new(channel).move_leader(request).await
    });
    moved.await.map(|_| ()).map_err(hint_if_outcome_unknown)
}
