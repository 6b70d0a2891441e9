//! The clap definition of `althing server`.

use clap::Subcommand;

use crate::commands::alarm::AlarmCommand;
use crate::commands::certificate::CertificateCommand;
use crate::commands::compact::CompactArguments;
use crate::commands::dev::DevArguments;
use crate::commands::etcd::EtcdArguments;
use crate::commands::health::HealthArguments;
use crate::commands::import::ImportArguments;
use crate::commands::lease::LeaseCommand;
use crate::commands::member::MemberCommand;
use crate::commands::sim::SimArguments;
use crate::commands::snapshot::SnapshotCommand;
use crate::commands::status::StatusArguments;
use crate::commands::users::auth::AuthCommand;
use crate::commands::users::role::RoleCommand;
use crate::commands::users::user::UserCommand;
use crate::settings::ServeArguments;

/// The commands of the server.
#[derive(Debug, Subcommand)]
pub(crate) enum ServerCommand {
    /// Run a local cluster for development
    Dev(DevArguments),
    /// Run one node of a cluster
    Serve(Box<ServeArguments>),
    /// Run one node with etcd's flags, variables and config file
    Etcd(EtcdArguments),
    /// Show the role, term and lag of each node
    Status(StatusArguments),
    /// Check the health of each endpoint
    Health(HealthArguments),
    /// Manage cluster members and transfer leadership
    #[command(subcommand)]
    Member(MemberCommand),
    /// Back up and restore a cluster
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Copy etcd's data into a node's data folder
    Import(Box<ImportArguments>),
    /// List, raise and clear alarms
    #[command(subcommand)]
    Alarm(AlarmCommand),
    /// Grant, renew and delete leases
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Compact (delete) history older than a revision
    Compact(CompactArguments),
    /// Turn authentication on or off
    #[command(subcommand)]
    Auth(AuthCommand),
    /// Manage users
    #[command(subcommand)]
    User(UserCommand),
    /// Manage roles and their permissions
    #[command(subcommand)]
    Role(RoleCommand),
    /// Create TLS certificates
    #[command(subcommand)]
    Certificate(CertificateCommand),
    /// Run randomized failure simulations of a cluster
    Sim(SimArguments),
}
