//! Tests of the precedence, parsing and validation of settings.

use super::*;
use crate::failure::Kind;

fn resolve(
    arguments: &[&str],
    environment: &[(&str, &str)],
) -> Result<(Settings, Layers), Failure> {
    #[derive(clap::Parser)]
    #[command(no_binary_name = true)]
    struct Line {
        #[command(flatten)]
        serve: ServeArguments,
    }
    let line = <Line as clap::Parser>::try_parse_from(arguments).expect("known flags");
    let layers = Layers::read(&line.serve, |variable| {
        let found = environment.iter().find(|(name, _)| *name == variable);
        found.map(|(_, value)| (*value).to_owned())
    })?;
    Ok((Settings::new(&layers)?, layers))
}

fn file(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(file.path(), text).expect("writable");
    file
}

fn error_text(arguments: &[&str], environment: &[(&str, &str)]) -> String {
    let failure = resolve(arguments, environment).expect_err("the settings are invalid");
    assert_eq!(failure.kind, Kind::Usage);
    let parts = [Some(failure.message), failure.cause, failure.hint];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" | ")
}

#[test]
fn the_default_is_one_node_on_loopback() {
    let (settings, layers) = resolve(&[], &[]).expect("the defaults are valid");
    assert_eq!(
        settings.values().into_iter().map(|(_, value)| value).collect::<Vec<_>>(),
        [
            "default",
            "default.althing",
            "127.0.0.1:2379",
            "127.0.0.1:2380",
            "",
            "",
            "127.0.0.1:2379",
            "auto",
            "default=127.0.0.1:2380",
            "",
            "127.0.0.1:2380",
            "althing-cluster",
            "raft",
            "majority",
            "1s",
            "100ms",
            "off",
            "2147483648",
            "1572864",
            "128",
            "3600s",
            "1000000",
            "600s",
            "simple,ttl=300s",
            "",
            "",
            "",
            "",
            "",
            "",
            "",
            "",
            "",
            "",
            "false",
        ]
    );
    for (key, _) in settings.values() {
        assert_eq!(layers.origin(key).to_string(), "default");
    }
}

#[test]
fn flags_override_the_environment_the_file_and_the_default() {
    let file = file("quota = 7\nsnapshot-entries = 7\nelection-timeout = '7s'\n");
    let path = file.path().to_str().expect("the path is UTF-8");
    let environment = [("ALTHING_QUOTA", "8"), ("ALTHING_SNAPSHOT_ENTRIES", "8")];
    let (settings, layers) =
        resolve(&["--config", path, "--quota", "9"], &environment).expect("the settings are valid");
    let found = (settings.quota, settings.snapshot_entries, settings.election_timeout.as_secs());
    assert_eq!(found, (9, 8, 7));
    assert_eq!(settings.heartbeat_interval, Duration::from_millis(100));
    for (key, origin) in [
        ("quota", "flag --quota".to_owned()),
        ("snapshot-entries", "environment ALTHING_SNAPSHOT_ENTRIES".to_owned()),
        ("election-timeout", format!("file {path}")),
        ("heartbeat-interval", "default".to_owned()),
    ] {
        assert_eq!(layers.origin(key).to_string(), origin);
    }
}

#[test]
fn the_environment_can_name_the_file_and_empty_variables_are_ignored() {
    let file = file("name = 'a'\n");
    let path = file.path().to_str().expect("the path is UTF-8");
    let environment = [("ALTHING_CONFIG", path), ("ALTHING_NAME", "")];
    let (settings, _) = resolve(&[], &environment).expect("the settings are valid");
    assert_eq!(settings.name, "a");
}

#[test]
fn the_cluster_is_a_list_or_a_table() {
    let list = file("name = 'a'\ninitial-cluster = 'a=h:1,b=h:2'\n");
    let table = file("name = 'a'\n[initial-cluster]\nb = 'h:2'\na = 'h:1'\n");
    let read = |file: &tempfile::NamedTempFile| {
        let path = file.path().to_str().expect("the path is UTF-8");
        resolve(&["--config", path], &[]).expect("well formed").0
    };
    assert_eq!(read(&list), read(&table));
    assert_eq!(read(&list).initial_cluster.len(), 2);
}

#[test]
fn a_wrong_file_is_refused_with_the_key_and_the_nearest_one() {
    for (text, expected) in [
        ("qouta = 7\n", "there is no setting `qouta` | did you mean `quota`?"),
        ("listen_client = 'a:1'\n", "no setting `listen_client` | did you mean `listen-client`?"),
        ("colour = 7\n", "there is no setting `colour` | the settings are name, data,"),
        ("quota = 1.5\n", "`quota` has the wrong type | expected a string or"),
        ("name = 'a'\nquota = \n", ":2:9 is not valid TOML"),
        ("quota = 'much'\n", "quota cannot be `much` (file "),
    ] {
        let file = file(text);
        let path = file.path().to_str().expect("the path is UTF-8");
        let error_text = error_text(&["--config", path], &[]);
        assert!(error_text.contains(expected), "{text:?}: {error_text}");
    }
    assert!(error_text(&["--config", "/no/such/file"], &[]).contains("/no/such/file"));
}

#[test]
fn errors_name_the_source_of_an_invalid_value() {
    for (arguments, environment, expected) in [
        (&["--quota", "much"][..], &[][..], "quota cannot be `much` (flag --quota)"),
        (&[], &[("ALTHING_QUOTA", "much")], "(environment ALTHING_QUOTA)"),
        (&["--listen-client", "a"], &[], "invalid address `a`"),
        (&["--snapshot-entries", "0"], &[], "above zero"),
        (&["--initial-cluster", "a"], &[], "not of the form NAME=HOST:PORT"),
        (&["--initial-cluster", "a=h:1,a=h:2"], &[], "a is listed twice"),
        (&["--initial-cluster", "a=h:1,b=h:1"], &[], "the same address"),
        (&["--name", "c", "--initial-cluster", "a=h:1,b=h:2"], &[], "`c`, is not in the initial"),
        (&["--listen-client", "0.0.0.0:1"], &[], "reachable address with --advertise-client"),
        (&["--listen-client", "[::]:1"], &[], "reachable address with --advertise-client"),
        (&["--listen-peer", "0.0.0.0:1"], &[], "reachable address with --advertise-peer"),
        (&["--initial-cluster", "default=[::]:1"], &[], "for each node in --initial-cluster"),
        (&["--election-timeout", "400ms"], &[], "at least five times"),
        (&["--cluster-token", ""], &[], "expected a word"),
        (&["--consensus", "zab"], &[], "expected raft or paxos"),
        (&["--write-quorum", "0"], &[], "expected `majority` or a number"),
        (&["--write-quorum", "2"], &[], "invalid write quorum: 2 of 1 nodes"),
        (&["--write-quorum", "2", "--join", "h:1"], &[], "cannot set the write quorum"),
        (&["--read-lease", "yes"], &[], "expected off, on, or the maximum clock drift"),
    ] {
        let error_text = error_text(arguments, environment);
        assert!(error_text.contains(expected), "{arguments:?}: {error_text}");
    }
    let everywhere = ["--listen-client", "0.0.0.0:1", "--advertise-client", "h:1", "--insecure"];
    resolve(&everywhere, &[]).expect("the advertised address is not a wildcard");
}

#[test]
fn listening_beyond_loopback_needs_tls_and_authentication() {
    let away = ["--listen-client", "10.0.0.1:1", "--listen-peer", "10.0.0.1:2"];
    let tls = [&away[..], &["--tls-cert", "c", "--tls-key", "k"]].concat();
    let known = [&tls[..], &["--client-ca", "a"]].concat();
    let whole = [&known[..], &["--peer-ca", "a"]].concat();
    for (arguments, expected) in [
        (&away[..], "10.0.0.1:1 can be reached from other machines | without TLS"),
        (&tls, "clients are not authenticated"),
        (&known, "10.0.0.1:2 can be reached from other machines | without TLS"),
        (&["--tls-cert", "c"], "--tls-key is missing | --tls-cert needs it"),
        (&["--tls-key", "k"], "--tls-cert is missing | --tls-key needs it"),
        (&["--client-ca", "a"], "--tls-cert is missing | --client-ca needs it"),
        (&["--peer-ca", "a"], "--tls-cert is missing | --peer-ca needs it"),
        (&["--peer-cert", "c", "--peer-key", "k"], "--peer-ca is missing"),
        (&["--peer-cert", "c"], "--peer-key is missing"),
        (&["--crl", "r"], "--client-ca or --peer-ca is missing"),
        (&["--insecure", "perhaps"], "expected true or false"),
    ] {
        let error_text = error_text(arguments, &[]);
        assert!(error_text.contains(expected), "{arguments:?}: {error_text}");
    }
    let (settings, _) = resolve(&whole, &[]).expect("the TLS settings are complete");
    let client = settings.security.client_tls();
    let peer = settings.security.peer_tls();
    assert_eq!(client, peer, "one certificate serves both");
    let users = [&tls[..], &["--peer-ca", "a", "--root-password-file", "p"]].concat();
    resolve(&users, &[]).expect("passwords authenticate the clients");
    resolve(&[&away[..], &["--insecure"]].concat(), &[]).expect("--insecure allows it");
    let file = file("listen-client = '10.0.0.1:1'\ninsecure = true\n");
    let path = file.path().to_str().expect("the path is UTF-8");
    resolve(&["--config", path], &[]).expect("`insecure` in the file allows it");
}

#[test]
fn a_node_bootstraps_a_cluster_or_joins_one() {
    let join = ["--name", "n4", "--join", "a:1,b:2", "--listen-peer", "0.0.0.0:3", "--insecure"];
    let (settings, _) = resolve(&[&join[..], &["--advertise-peer", "c:3"]].concat(), &[])
        .expect("the advertised address is not a wildcard");
    assert_eq!(settings.initial_cluster.len(), 0, "a joining node has no initial cluster");
    assert_eq!(join_addresses(&settings.join), "a:1,b:2");
    assert!(error_text(&join, &[]).contains("--advertise-peer"), "a wildcard address is rejected");
    let both = error_text(&["--join", "a:1"], &[("ALTHING_INITIAL_CLUSTER", "default=b:1")]);
    assert!(both.contains("cannot both bootstrap"), "{both}");
}

#[test]
fn origins_can_be_an_array_in_the_file() {
    let file = file("cors = ['https://a.example', 'http://b.example']");
    let path = file.path().to_str().expect("UTF-8");
    let (settings, _) = resolve(&["--config", path], &[]).expect("a valid file");
    assert_eq!(settings.cors.to_string(), "https://a.example,http://b.example");
}
