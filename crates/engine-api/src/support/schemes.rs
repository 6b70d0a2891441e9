//! Explains the URL schemes of other libraries.

use crate::{Error, ErrorKind};

/// Explains a scheme of SQLAlchemy, such as `postgresql+psycopg`.
pub fn scheme_with_driver(scheme: &str) -> Option<Error> {
    let own = match scheme.split('+').next()? {
        "mariadb" => "mysql",
        database @ ("mysql" | "postgres" | "postgresql" | "sqlite") => database,
        _ => return None,
    };
    let error = Error::new(ErrorKind::Input, format!("unknown engine `{scheme}:`"));
    (own != scheme).then(|| error.with_hint(format!("write `{own}:` instead")))
}
