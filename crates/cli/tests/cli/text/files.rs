//! Files as editors and other systems save them.

use crate::support::Cluster;
use crate::text::Shell;

#[test]
fn transactions_and_sagas_tolerate_editors() {
    let cluster = Cluster::start(1, &[]);
    let shell = Shell::of(&cluster);
    for text in [
        "\u{feff}version(k) = 0\r\n\r\nput k '#,]'\r\n",
        "# claim it\n\nVersion(k)\t=\t0\n\n# then\nPUT k '#,]'\n",
        "version(k) = 0\r\rput k '#,]'\r",
        "\u{feff}```json\n{\"success\": [ // one\n{\"put\": {\"key\": \"k\",\n\
         \"value\": \"#,]\",}},\n]}\n```",
    ] {
        shell.save(text).prints(&["kv", "txn", "file"]);
        assert_eq!(shell.prints(&["kv", "del", "k", "--prev"]), "k\t#,]\n", "{text}");
    }
    let step = r#"{"do": "http://127.0.0.1:1/", "undo": "http://127.0.0.1:1/"}"#;
    shell.save(format!("\u{feff}# plan\r\n{{\"steps\": [{step},]}}"));
    shell.prints(&["txn", "submit", "trip", "file"]);
    shell.save("version(k) = 0\n\n\nput k v\n").reports(&["kv", "txn", "file"], 0, "two empty");
    let put = shell.feed(&["kv", "put", "k", "-"], "\u{feff}v".as_bytes());
    assert!(String::from_utf8_lossy(&put.stderr).contains("BOM"), "{put:?}");
    assert_eq!(shell.prints(&["kv", "get", "k"]), "\u{feff}v");
}

#[test]
fn ambiguous_transactions_are_refused() {
    for (text, reason) in [
        ("mod(„k“) = 0\n", "curly quotes"),
        ("\nput k ‘v’\n", "curly quotes"),
        ("{“success”: []}", "curly quotes"),
        ("\ndel k\u{200b}\n", "invisible"),
    ] {
        Shell::new().save(text).reports(&["kv", "txn", "file"], 2, reason);
    }
    Shell::new().reports(&["txn", "submit", "plan.json"], 2, "txn submit ID FILE");
}

#[test]
fn utf16_with_a_mark_works_like_utf8() {
    let shell = Shell::new().with("ALTHING_ENGINE", "sqlite:store.db");
    let save = |text: &str| {
        let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        shell.save(Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes)))
    };

    assert_eq!(save("é\n中\n").prints(&["run", "-k", "echo", "::::", "file"]), "é\n中\n");
    let row = ["run", "--csv", "--header", ":", "echo", "{b}", "::::", "file"];
    assert_eq!(save("a,b\n1,é\n").prints(&row), "é\n");
    let checked =
        save("30 2 * * * echo é\n").prints(&["cron", "n", "--file", "file", "--next", "1"]);
    assert!(checked.contains("echo é"), "{checked}");
    save("# A node\nname = 'blue'\n").prints(&["serve", "--check", "--config", "file"]);
}

#[test]
fn an_encoding_without_a_mark_is_named() {
    let shell = Shell::new();
    shell.save(b"a\0\n\0");
    for (arguments, code) in [
        (&["kv", "txn", "file"][..], 1),
        (&["txn", "submit", "trip", "file"], 1),
        (&["server", "status", "--user", "ann", "--password-file", "file"], 2),
        (&["server", "status", "--cacert", "file"], 2),
        (&["serve", "--check", "--config", "file"], 2),
    ] {
        shell.reports(arguments, code, "unknown encoding; save it as ");
    }
}

#[test]
fn a_password_excludes_the_bom_and_the_line_end() {
    let shell = Shell::new().with("ALTHING_USER", "root\r").with("ALTHING_PASSWORD", " pass \r");
    let file = shell.save("\u{feff} pass \r\n").folder.path().join("file");
    let cluster = Cluster::start(1, &["--root-password-file", file.to_str().expect("text")]);
    let endpoints = cluster.endpoints();
    let users =
        shell.prints(&["server", "user", "list", "--endpoints", &endpoints, "--timeout", "1m"]);
    assert_eq!(users, "root\n");
}

#[test]
fn pem_files_may_have_a_bom_and_an_encrypted_key_is_named() {
    let shell = Shell::new();
    shell.prints(&["server", "certificate", "authority", "--folder", "."]);
    let pem = std::fs::read_to_string(shell.folder.path().join("ca.crt")).expect("readable");
    shell.save(format!("\u{feff}{pem}")).reports(
        &["server", "status", "--cacert", "file"],
        5,
        "reach",
    );
    shell.save(pem.replace("CERTIFICATE", "ENCRYPTED PRIVATE KEY"));
    shell.reports(&["server", "status", "--cert", "ca.crt", "--key", "file"], 2, "is encrypted");
}
