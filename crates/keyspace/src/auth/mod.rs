//! Authentication state and authorization: users, roles and the permission check.
//!
//! The rules are those of etcd 3.4 and later. Roles hold permissions on keys or key ranges, users
//! hold roles, and the role `root` may do everything. Users and roles are replicated state and
//! change through the log, so every node makes the same decision.
//!
//! A command carries its [`Principal`], and its permission is checked when it is applied. A command
//! that follows a revocation in the log is rejected, even if it was proposed earlier. A [`View`]
//! checks and executes a read against the same state.

mod authorize;
mod change;
mod codec;
mod grant;
mod principal;
mod spans;
mod state;
mod view;

pub use authorize::{AccessRequest, AuthorizedCommand};
pub use change::{AuthChange, SignIn};
pub(crate) use codec::{
    decode_change, decode_principal, decode_role, decode_sign_in, decode_user, encode_change,
    encode_principal, encode_role, encode_sign_in, encode_user,
};
pub use grant::{Access, Grant};
pub use principal::Principal;
pub use state::{AuthState, PasswordHash, ROOT, Role, User};
pub use view::View;

pub(crate) use authorize::is_server_command;
