//! Errors hold no part of a password or a private key.

use althing::transaction::Transactions;
use althing::{Althing, ErrorKind};

/// Asserts that the URL is refused before any connection, and that the error hides `SECRET`.
async fn refusal(url: &str) -> String {
    let error = Althing::connect(url).await.expect_err(url);
    let shown = format!("{error} {error:?} {error:#?}").to_lowercase();
    assert!(!shown.contains("secret") && !shown.contains("83, 69, 67"), "{url}: {shown}");
    assert_eq!(error.kind(), ErrorKind::Input, "{url}: {shown}");
    shown
}

#[tokio::test]
async fn a_malformed_url_does_not_reveal_its_password() {
    for scheme in ["postgres", "mysql", "redis", "zookeeper", "etcd"] {
        for rest in [
            "//app:a@SECRET:x/y@127.0.0.1:1/1",
            "//app:a@127.0.0.1:1/SECRET@127.0.0.1:1/1",
            "//app:a@127.0.0.1:1?SECRET@127.0.0.1:1/1",
            "//app:a@127.0.0.1:1/SECRET?SECRET=b@127.0.0.1:1/1",
            "//127.0.0.1:1/1?password=a&SECRET",
            "//127.0.0.1:1/1?prefix=a;password=SECRET",
            "//127.0.0.1:1/1&password=SECRET",
            "//app:SECRET",
            "app:SECRET@127.0.0.1:1/1",
        ] {
            refusal(&format!("{scheme}:{rest}")).await;
        }
    }
    refusal("host=db password=SECRET:1").await;
    let builder = Transactions::with_log("etcd://app:SECRET@127.0.0.1:1/log");
    assert!(!format!("{builder:?}").contains("SECRET"));
}

#[tokio::test]
async fn a_malformed_pem_file_is_not_quoted() {
    let key = r"-----BEGIN PRIVATE KEY-----\nSECRET\n-----END PRIVATE KEY-----\n";
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, format!("{key}\n")).expect("a write");
    for start in [
        "postgres://127.0.0.1:1/app?sslmode=verify-full&sslrootcert",
        "mysql://127.0.0.1:1/app?ssl-ca",
        "rediss://127.0.0.1:1?ca",
        "etcds://127.0.0.1:1?cacert",
    ] {
        let shown = refusal(&format!("{start}={}", file.path().display())).await;
        assert!(shown.contains("line breaks"), "{shown}");
        refusal(&format!("{start}={key}")).await;
    }
    std::fs::write(&file, "-----BEGIN CERTIFICATE-----\n").expect("a write");
    refusal(&format!("etcds://127.0.0.1:1?cert={}&key=SECRET", file.path().display())).await;
}
