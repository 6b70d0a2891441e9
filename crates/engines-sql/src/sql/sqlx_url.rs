//! Rewrites the URL options of sqlx, so that one `DATABASE_URL` serves sqlx and Althing.

use althing_engine_api::{EngineUrl, Error, ErrorKind};

pub(crate) fn adapt_postgres(url: &mut EngineUrl) -> Result<(), Error> {
    url.take("statement-cache-capacity");
    rename(url, &["ssl-mode"], "sslmode")?;
    rename(url, &["ssl-root-cert", "ssl-ca"], "sslrootcert")?;
    rename(url, &["ssl-cert"], "sslcert")?;
    rename(url, &["ssl-key"], "sslkey")?;
    for (name, value) in url.take_all("options[") {
        let setting = name["options[".len()..].trim_end_matches(']');
        let value = value.replace('\\', "\\\\").replace(' ', "\\ ");
        let before = url.take("options").unwrap_or_default();
        *url = url.clone().with("options", format!("{before} -c {setting}={value}").trim_start());
    }
    Ok(())
}

pub(crate) fn adapt_mysql(url: &mut EngineUrl) -> Result<(), Error> {
    // Ignores these options: Althing stores raw bytes and UTC times.
    for option in ["statement-cache-capacity", "charset", "collation", "timezone", "time-zone"] {
        url.take(option);
    }
    rename(url, &["sslmode"], "ssl-mode")?;
    rename(url, &["sslca"], "ssl-ca")
}

fn rename(url: &mut EngineUrl, aliases: &[&str], name: &str) -> Result<(), Error> {
    let values: Vec<_> = aliases.iter().chain([&name]).filter_map(|it| url.take(it)).collect();
    match &values[..] {
        [] => {}
        // sqlx prints a path with this prefix.
        [value] => *url = url.clone().with(name, value.strip_prefix("file:+").unwrap_or(value)),
        _ => {
            let message = format!("the URL has the option `{name}` in two spellings");
            return Err(Error::new(ErrorKind::Input, message));
        }
    }
    Ok(())
}

#[test]
fn the_options_of_sqlx_get_their_names_in_libpq() {
    let query = "statement-cache-capacity=100&ssl-mode=require&sslrootcert=file%3A+%2Fca.pem\
                 &options[search_path]=a,%20b";
    let mut url: EngineUrl = format!("postgres://db/app?{query}").parse().expect("a URL");
    adapt_postgres(&mut url).expect("each option is there once");
    let found = ["sslmode", "sslrootcert", "options"].map(|it| url.take(it).unwrap_or_default());
    assert_eq!(found, ["require", "/ca.pem", r"-c search_path=a,\ b"]);
    url.finish().expect("no option is left");
    let mut twice = url.with("sslmode", "require").with("ssl-mode", "disable");
    assert!(adapt_postgres(&mut twice).is_err());
}
