//! The etcd v3 wire types and stubs, client and server side, with the JSON mapping of etcd's
//! gateway.
//!
//! `xtask/protobuf` generates the types from `proto/`, whose names and field numbers match etcd
//! 3.6. The services are KV, Watch, Lease, Cluster, Maintenance, Auth, Lock and Election.
//!
//! The `serde` implementations write JSON as the gateway does: field names as in the `.proto` file,
//! 64-bit integers as strings, bytes as base64, and no fields with default values. They also read
//! camel case names and numeric integers and enums, and ignore unknown fields.

mod codec;
mod secrets;

pub use codec::{PresizingEncoder, SmallBufferCodec};

/// The encoded file descriptor set, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!("../generated/descriptors.bin");

/// Permissions and user options.
#[allow(warnings, reason = "generated code")]
pub mod authpb {
    include!("../generated/authpb.rs");
    include!("../generated/authpb.serde.rs");
}

/// Key-value pairs and watch events.
#[allow(warnings, reason = "generated code")]
pub mod mvccpb {
    include!("../generated/mvccpb.rs");
    include!("../generated/mvccpb.serde.rs");
}

/// The KV, Watch, Lease, Cluster, Maintenance and Auth services and their messages.
#[allow(warnings, reason = "generated code")]
pub mod etcdserverpb {
    include!("../generated/etcdserverpb.rs");
    include!("../generated/etcdserverpb.serde.rs");
}

impl etcdserverpb::Member {
    /// Returns the URLs at which this member serves the API. A witness has no client URLs, and
    /// lists them separately.
    pub fn api_urls(&self) -> &[String] {
        if self.is_witness { &self.witness_ur_ls } else { &self.client_ur_ls }
    }
}

/// The lock service and its messages.
#[allow(warnings, reason = "generated code")]
pub mod v3lockpb {
    include!("../generated/v3lockpb.rs");
    include!("../generated/v3lockpb.serde.rs");
}

/// The election service and its messages.
#[allow(warnings, reason = "generated code")]
pub mod v3electionpb {
    include!("../generated/v3electionpb.rs");
    include!("../generated/v3electionpb.serde.rs");
}

#[cfg(test)]
mod tests;
