//! TLS options mean what they mean to the database's own client.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};

use althing::ErrorKind::{Denied, Input};
use althing_conformance::retry;
use althing_conformance::{connect, eventually, servers};
use althing_testbed::{clean_command, program};
use tempfile::TempDir;

use super::{administer, lock_once, shared_folder};

/// Creates the authorities `ca` and `other`, and `server`, which `ca` signs for 127.0.0.1 only.
fn certificates() -> TempDir {
    let openssl = program("openssl");
    let folder = shared_folder();
    let signed = "-CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 \
                  -addext basicConstraints=CA:FALSE";
    for (name, more) in [("ca", ""), ("other", ""), ("server", signed)] {
        let arguments = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 \
             -subj /CN={name} -keyout {name}.key -out {name}.pem {more}"
        );
        let mut command = clean_command(&openssl);
        let made = command.current_dir(&folder).args(arguments.split_whitespace()).output();
        assert!(made.as_ref().is_ok_and(|made| made.status.success()), "{made:?}");
    }
    folder
}

/// Writes the list `empty.crl`, and `lists/server.crl` with the server's certificate.
fn write_revocation_lists(folder: &std::path::Path) {
    let settings = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\n\
                    default_crl_days=2\ncertificate=ca.pem\nprivate_key=ca.key\n";
    std::fs::write(folder.join("ca.cnf"), settings).expect("a write");
    std::fs::write(folder.join("index"), "").expect("a write");
    std::fs::create_dir(folder.join("lists")).expect("a new folder");
    for arguments in [
        "ca -config ca.cnf -gencrl -out empty.crl",
        "ca -config ca.cnf -revoke server.pem",
        "ca -config ca.cnf -gencrl -out lists/server.crl",
        "rehash lists",
    ] {
        let mut command = clean_command(program("openssl"));
        let made = command.current_dir(folder).args(arguments.split(' ')).output();
        assert!(made.as_ref().is_ok_and(|made| made.status.success()), "{made:?}");
    }
}

#[tokio::test]
#[ignore = "needs openssl, postgres"]
async fn postgres_modes_verify_as_libpq_does() {
    let folder = certificates();
    let server = servers::postgres().expect("it is installed");
    let path = folder.path().display();
    let address = &server.addresses()[0];
    let rules = administer(&server, "CREATE ROLE tls LOGIN SUPERUSER; SHOW hba_file").await;
    let rules = &rules[0][0];
    std::fs::write(rules, "hostssl all tls all trust\nhostnossl all postgres all trust\n")
        .expect("a write");
    let present = async |name: &str, root: &str| {
        let owner = std::fs::metadata(rules).expect("a file").uid();
        chown(format!("{path}/{name}.key"), Some(owner), None).expect("a new owner");
        for setting in [
            format!("ssl_cert_file = '{path}/{name}.pem'"),
            format!("ssl_key_file = '{path}/{name}.key'"),
            "ssl = on".to_owned(),
        ] {
            administer(&server, &format!("ALTER SYSTEM SET {setting}")).await;
        }
        administer(&server, "SELECT pg_reload_conf()").await;
        let options = format!("sslmode=require&sslrootcert={path}/{root}.pem");
        let url = format!("postgres://tls@{address}/postgres?{options}");
        retry(async || althing::Althing::connect(&url).await).await;
    };
    present("server", "ca").await;
    for (login, mode, root, expected) in [
        ("tls@127.0.0.1", "require", "other.pem", Err(Denied)),
        ("tls@127.0.0.1", "require", "system", Err(Input)),
        ("tls@127.0.0.1", "require", "", Ok(())),
        ("tls@localhost", "require", "ca.pem", Ok(())),
        ("tls@127.0.0.1", "disable", "", Err(Denied)),
        ("tls@127.0.0.1", "allow", "", Ok(())),
        ("postgres@127.0.0.1", "prefer", "", Ok(())),
        ("tls@127.0.0.1", "prefer", "other.pem", Err(Denied)),
        ("tls@localhost", "verify-ca", "ca.pem", Ok(())),
        ("tls@127.0.0.1", "verify-ca", "other.pem", Err(Denied)),
        ("tls@127.0.0.1", "verify-ca", "", Err(Input)),
        ("tls@127.0.0.1", "verify-full", "ca.pem", Ok(())),
        ("tls@localhost", "verify-full", "ca.pem", Err(Denied)),
    ] {
        let root = if root.ends_with("pem") { format!("{path}/{root}") } else { root.to_owned() };
        let authority = address.replace("127.0.0.1", login);
        let url = format!("postgres://{authority}/postgres?sslmode={mode}&sslrootcert={root}");
        assert_eq!(lock_once(&url).await, expected, "{url}");
        // libpq knows `system` from version 16 on.
        if root != "system" {
            let psql = clean_command("psql").args([&url, "-Xwc", "SELECT"]).output().expect("psql");
            assert_eq!(psql.status.success(), expected.is_ok(), "{url}: {psql:?}");
        }
    }
    let missing = format!("postgres://tls@{address}/missing?sslmode=allow");
    assert_eq!(lock_once(&missing).await, Err(Input), "the second attempt has the cause");
    let system = format!("postgres://tls@{address}/postgres?sslrootcert=system");
    lock_once(&system).await.expect_err("no public authority signed it");
    write_revocation_lists(folder.path());
    administer(&server, "ALTER SYSTEM SET ssl_max_protocol_version = 'TLSv1.2'").await;
    present("server", "ca").await;
    check_lists_and_versions(address, folder.path()).await;
    let url = format!("postgres://tls@{address}/postgres?sslrootcert={path}/ca.pem");
    let running = connect(&url).await.kv();
    // A self-signed certificate is its own root.
    present("other", "other").await;
    std::fs::copy(format!("{path}/other.pem"), format!("{path}/ca.pem")).expect("a copy");
    administer(&server, "SELECT pg_terminate_backend(pid) FROM pg_stat_ssl WHERE ssl").await;
    eventually("the new root is read", async || running.put("key", "").await.is_ok()).await;
}

async fn check_lists_and_versions(address: &str, folder: &std::path::Path) {
    let path = folder.display();
    for (option, is_accepted) in [
        (format!("sslcrl={path}/empty.crl"), true),
        (format!("sslcrl={path}/missing.crl"), true),
        (format!("sslcrl={path}/lists/server.crl"), false),
        (format!("sslcrldir={path}/lists"), false),
        ("ssl_min_protocol_version=TLSv1.2".to_owned(), true),
        ("ssl_min_protocol_version=TLSv1.3".to_owned(), false),
    ] {
        let url = format!("postgres://tls@{address}/postgres?sslrootcert={path}/ca.pem&{option}");
        assert_eq!(lock_once(&url).await.is_ok(), is_accepted, "{url}");
        let psql = clean_command("psql").args([&url, "-Xwc", "SELECT"]).output().expect("psql");
        assert_eq!(psql.status.success(), is_accepted, "{url}: {psql:?}");
    }
}

#[tokio::test]
#[ignore = "needs openssl, redis"]
async fn redis_takes_renewed_certificates() {
    let folder = certificates();
    let path = folder.path().display();
    let server = servers::redis_with(&[]).expect("it is installed");
    connect(&server.url()).await;
    let send = |words: &str| {
        let mut command = clean_command("redis-cli");
        let output = command.args(["-e", "-u", &server.url()]).args(words.split(' ')).output();
        assert!(output.as_ref().is_ok_and(|it| it.status.success()), "{words}: {output:?}");
    };
    for (kind, file) in [("cert", "server.pem"), ("key", "server.key"), ("ca-cert", "ca.pem")] {
        send(&format!("CONFIG SET tls-{kind}-file {path}/{file}"));
    }
    let port = althing_testbed::free_port();
    send(&format!("CONFIG SET tls-port {port}"));
    let files = format!("ca={path}/ca.pem&cert={path}/server.pem&key={path}/server.key");
    let running = connect(&format!("rediss://127.0.0.1:{port}?{files}")).await.kv();
    let renewed = certificates();
    for file in ["ca.pem", "server.pem", "server.key"] {
        std::fs::copy(renewed.path().join(file), folder.path().join(file)).expect("a copy");
    }
    send(&format!("CONFIG SET tls-ca-cert-file {path}/./ca.pem"));
    send("CLIENT KILL TYPE normal");
    eventually("the new files are read", async || running.put("key", "").await.is_ok()).await;
}

#[tokio::test]
#[ignore = "needs openssl, postgres"]
async fn postgres_takes_a_client_certificate_that_is_read_for_each_connection() {
    let folder = certificates();
    let path = folder.path().display();
    let server = servers::postgres().expect("it is installed");
    let rules = administer(&server, "CREATE ROLE server LOGIN SUPERUSER; SHOW hba_file").await;
    let rules = &rules[0][0];
    std::fs::write(rules, "hostssl all server all cert\nhost all postgres all trust\n")
        .expect("a write");
    let owner = std::fs::metadata(rules).expect("a file").uid();
    chown(format!("{path}/server.key"), Some(owner), None).expect("a new owner");
    for (kind, file) in [("cert", "server.pem"), ("key", "server.key"), ("ca", "ca.pem")] {
        administer(&server, &format!("ALTER SYSTEM SET ssl_{kind}_file = '{path}/{file}'")).await;
    }
    administer(&server, "ALTER SYSTEM SET ssl = on").await;
    administer(&server, "SELECT pg_reload_conf()").await;
    let bare = format!("{}?sslmode=require", server.url().replace("postgres@", "server@"));
    let url = format!("{bare}&sslcert={path}/own.pem&sslkey={path}/own.key");
    assert_eq!(lock_once(&url).await, Err(Input));
    let present = |name| {
        for end in ["pem", "key"] {
            std::fs::copy(format!("{path}/{name}.{end}"), format!("{path}/own.{end}"))
                .expect("a copy");
        }
    };
    present("server");
    let kv = connect(&url).await.kv();
    assert_eq!(lock_once(&bare).await, Err(Denied));
    present("other");
    administer(&server, "SELECT pg_terminate_backend(pid) FROM pg_stat_ssl WHERE ssl").await;
    eventually("the first certificate is still used", async || {
        kv.get("key")
            .await
            .is_err_and(|it| it.is_transient() && it.message().contains("certificate"))
    })
    .await;
    present("server");
    retry(async || kv.get("key").await).await;
}

#[tokio::test]
#[ignore = "needs mariadb, openssl"]
async fn mysql_verifies_against_ssl_ca() {
    let folder = certificates();
    let path = folder.path().display();
    let readable = std::fs::Permissions::from_mode(0o644);
    std::fs::set_permissions(format!("{path}/server.key"), readable).expect("the test owns it");
    let authority = std::fs::read_to_string(format!("{path}/ca.pem")).expect("a file");
    let saved_on_windows = format!("\u{feff}{}", authority.replace('\n', "\r\n"));
    std::fs::write(format!("{path}/windows.pem"), saved_on_windows).expect("a write");
    let files = [format!("--ssl-cert={path}/server.pem"), format!("--ssl-key={path}/server.key")];
    let server = servers::mysql_with(&[
        &files[0],
        &files[1],
        "--plugin-load-add=auth_pam_v1",
        "--pam-use-cleartext-plugin",
    ])
    .expect("it is installed");
    administer(&server, "CREATE USER token IDENTIFIED VIA pam").await;
    // No account of the system has this name, so the server's verdict is the furthest step.
    for (options, cause) in [
        ("ssl-mode=required", "another kind of login"),
        ("enable-cleartext-plugin=true", "reveal the password"),
        ("enable-cleartext-plugin=true&ssl-mode=required", "Access denied"),
    ] {
        let url = format!("{}?{options}", server.url().replace("root@", "token:x@"));
        let refused = althing::Althing::connect(&url).await.expect_err(options);
        assert!(refused.message().contains(cause), "{refused:?}");
    }
    for (host, options, expected) in [
        ("127.0.0.1", "other.pem", Err(Denied)),
        ("localhost", "other.pem", Err(Denied)),
        ("localhost", "ca.pem", Ok(())),
        ("127.0.0.1", "windows.pem", Ok(())),
        ("127.0.0.1", "other.pem&ssl-mode=required", Err(Denied)),
        ("127.0.0.1", "other.pem&ssl-mode=preferred", Err(Denied)),
        ("localhost", "ca.pem&ssl-mode=required", Ok(())),
        ("127.0.0.1", "ca.pem&ssl-mode=VERIFY_IDENTITY", Ok(())),
        ("localhost", "ca.pem&ssl-mode=VERIFY_IDENTITY", Err(Denied)),
    ] {
        let url = format!("{}?ssl-ca={path}/{options}", server.url().replace("127.0.0.1", host));
        assert_eq!(lock_once(&url).await, expected, "{url}");
    }
}
