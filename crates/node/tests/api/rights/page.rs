//! Generates the authorization page of the manual.

use std::path::Path;

use super::{Caller, Case};

const PAGE: &str = "../../docs/reference/server/authorization.md";

const INTRODUCTION: &str = "\
# Authorization

This page lists which clients may make each API call while authentication is enabled. While it is
disabled, every client has full access.
[The quick start](../../guides/server/quickstart.md#authentication) explains how to enable it.

- Permissions are checked when a write is applied or a read is served.
- A user must log in again after a password change, or after being deleted and added again.
- A watch is cancelled when its user loses the read permission.
- Clients can never send internal commands, such as a lease expiry.
- `/health`, `/livez`, `/readyz`, `/version`, `/metrics`, gRPC health and gRPC reflection need no
  user. They expose no keys or users.

## Permissions by call

A test sends each request below to a node, over gRPC and over the JSON gateway if the call has a
tested route there. A request for keys also goes into both branches of a transaction, and into
nested ones. The test uses three identities:

- *Anonymous* has no token.
- *User* may read the key `read`, write the key `write`, and read and write the prefix `both/`.
- *Root* has the role `root`.

`UPDATE_GOLDENFILES=1 cargo test -p althing-node --test api rights` generates this page.

| Call | Request | Permitted to |
|---|---|---|
";

/// Compares the page with the cases, or rewrites it if `UPDATE_GOLDENFILES` is set.
pub(crate) fn check(cases: &[Case]) {
    let mut page = INTRODUCTION.to_owned();
    let mut rest = cases;
    while let Some(case) = rest.first() {
        let is_same =
            |other: &&Case| (other.call, &other.description) == (case.call, &case.description);
        let positions = rest.iter().take_while(is_same).count();
        rest = &rest[positions..];

        let callers =
            [(Caller::Anonymous, "anonymous"), (Caller::Ann, "user"), (Caller::Root, "root")];
        let permitted = callers.into_iter().filter(|(caller, _)| case.is_permitted(*caller));
        let names = Vec::from_iter(permitted.map(|(_, name)| name));
        let names = if names.len() == callers.len() { "all".to_owned() } else { names.join(", ") };
        page += &format!("| {} | {} | {names} |\n", case.call, case.description);
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, &page).expect("the page can be written");
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(written, page, "{PAGE} is out of date; UPDATE_GOLDENFILES=1 rewrites it");
}
