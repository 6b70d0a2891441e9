//! Tests of TLS handshakes, reloading, revocation and error messages.

use std::fs;
use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::*;
use althing_replication::runtime::tls::*;
use tokio_util::either::Either;

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority() -> Authority {
    let mut params = CertificateParams::new(Vec::new()).expect("no names");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Authority::self_signed(params, KeyPair::generate().expect("randomness"))
        .expect("signing succeeds")
}

/// Writes the TLS files of a member with a certificate signed by `authority`.
fn files(folder: &Path, authority: &Authority) -> TlsFiles {
    files_for(folder, authority, &[])
}

/// Works like [`files`], but restricts the certificate to `uses` if that is not empty.
fn files_for(folder: &Path, authority: &Authority, uses: &[ExtendedKeyUsagePurpose]) -> TlsFiles {
    let files = TlsFiles {
        certificate: folder.join("node.crt"),
        key: folder.join("node.key"),
        authorities: Some(folder.join("ca.crt")),
        revoked: None,
    };
    let key = KeyPair::generate().expect("randomness");
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
    params.extended_key_usages = uses.to_vec();
    let certificate = params.signed_by(&key, authority).expect("signing succeeds");
    fs::write(&files.certificate, certificate.pem()).expect("writable");
    fs::write(&files.key, key.serialize_pem()).expect("writable");
    fs::write(folder.join("ca.crt"), authority.pem()).expect("writable");
    files
}

fn revocation_list(authority: &Authority, numbers: &[SerialNumber]) -> String {
    let now = rcgen::date_time_ymd(2026, 1, 1);
    let revoked = |serial_number: &SerialNumber| RevokedCertParams {
        serial_number: serial_number.clone(),
        revocation_time: now,
        reason_code: None,
        invalidity_date: None,
    };
    let list = CertificateRevocationListParams {
        this_update: now,
        next_update: rcgen::date_time_ymd(2100, 1, 1),
        crl_number: SerialNumber::from(1_u64),
        issuing_distribution_point: None,
        revoked_certs: numbers.iter().map(revoked).collect(),
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    list.signed_by(authority).expect("signing succeeds").pem().expect("it is text")
}

fn folder() -> TempDir {
    tempfile::tempdir().expect("a temporary folder")
}

/// Whether `dialer` and `acceptor` can complete a TLS handshake and exchange data.
async fn can_connect(dialer: &ReloadingTls<PeerTls>, acceptor: &ReloadingTls<PeerTls>) -> bool {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let dialed = async {
        let stream = TcpStream::connect(address).await?;
        let name = ServerName::try_from("localhost").expect("a name");
        let mut stream = dialer.get().connector.connect(name, stream).await?;
        stream.write_all(b"hello").await?;
        stream.flush().await?;
        stream.read_u8().await
    };
    let accepted = async {
        let (stream, _) = listener.accept().await?;
        let mut stream = acceptor.get().acceptor.accept(stream).await?;
        stream.read_exact(&mut [0; 5]).await?;
        stream.write_u8(1).await?;
        stream.flush().await
    };
    let (dialed, accepted) = tokio::join!(dialed, accepted);
    dialed.is_ok() && accepted.is_ok()
}

#[tokio::test]
async fn only_members_of_the_same_ca_can_connect() {
    let ours = authority();
    let theirs = authority();
    let one = folder();
    let other = folder();
    let strange = folder();
    let one = ReloadingTls::<PeerTls>::open(files(one.path(), &ours)).expect("valid files");
    let other = ReloadingTls::<PeerTls>::open(files(other.path(), &ours)).expect("valid files");
    let stranger =
        ReloadingTls::<PeerTls>::open(files(strange.path(), &theirs)).expect("valid files");
    assert!(can_connect(&one, &other).await);
    assert!(can_connect(&other, &one).await);
    assert!(!can_connect(&stranger, &one).await);
    assert!(!can_connect(&one, &stranger).await);

    // A node with a foreign certificate is rejected even if it trusts both CAs.
    let both = strange.path().join("ca.crt");
    fs::write(&both, theirs.pem() + &ours.pem()).expect("writable");
    assert!(stranger.reload_if_changed().expect("valid files"));
    assert!(!can_connect(&stranger, &one).await);
}

/// The same CA may sign both client and member certificates.
#[tokio::test]
async fn the_certificate_of_a_client_is_not_that_of_a_member() {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let authority = authority();
    let acceptor = folder();
    let acceptor =
        ReloadingTls::<PeerTls>::open(files(acceptor.path(), &authority)).expect("valid files");
    for (uses, expected) in
        [(&[][..], true), (&[ClientAuth][..], false), (&[ServerAuth, ClientAuth][..], true)]
    {
        let dialer = folder();
        let files = files_for(dialer.path(), &authority, uses);
        let dialer = ReloadingTls::<PeerTls>::open(files).expect("valid files");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let dialed = async {
            let stream = TcpStream::connect(address).await.expect("it listens");
            let name = ServerName::try_from("localhost").expect("a name");
            dialer.get().connector.connect(name, stream).await.expect("it is trusted")
        };
        let accepted = async {
            let (stream, _) = listener.accept().await.expect("a connection");
            acceptor.get().acceptor.accept(stream).await.expect("it is trusted")
        };
        let (_dialled, accepted) = tokio::join!(dialed, accepted);
        let accepted: Stream = Either::Right(Box::new(accepted.into()));
        assert_eq!(certificate_allows_server_auth(&accepted), expected, "{uses:?}");
    }
}

#[tokio::test]
async fn valid_files_are_reloaded_and_invalid_ones_ignored() {
    let before = authority();
    let after = authority();
    let moving = folder();
    let fixed = folder();
    let current =
        ReloadingTls::<PeerTls>::open(files(moving.path(), &before)).expect("valid files");
    let other = ReloadingTls::<PeerTls>::open(files(fixed.path(), &after)).expect("valid files");
    assert!(!current.reload_if_changed().expect("the same files"));
    assert!(!can_connect(&current, &other).await);

    let files = files(moving.path(), &after);
    let key = fs::read(&files.key).expect("readable");
    fs::write(&files.key, KeyPair::generate().expect("randomness").serialize_pem())
        .expect("writable");
    let last_error = current.reload_if_changed().expect_err("the key does not match").to_string();
    assert!(
        last_error.contains("node.crt") && last_error.contains("cannot be used together"),
        "{last_error}"
    );
    assert!(can_connect(&current, &current).await, "the old certificates stay in use");
    assert!(!can_connect(&current, &other).await);

    fs::write(&files.key, key).expect("writable");
    assert!(current.reload_if_changed().expect("valid files"));
    assert!(can_connect(&current, &other).await);
}

#[tokio::test]
async fn a_revoked_certificate_is_rejected() {
    let authority = authority();
    let one = folder();
    let other = folder();
    let mut guarded = files(one.path(), &authority);
    let revoked_node =
        ReloadingTls::<PeerTls>::open(files(other.path(), &authority)).expect("valid files");
    let write = |numbers: &[SerialNumber]| {
        let list = revocation_list(&authority, numbers);
        fs::write(one.path().join("crl.pem"), list).expect("writable");
    };
    guarded.revoked = Some(one.path().join("crl.pem"));
    write(&[]);
    let guarded = ReloadingTls::<PeerTls>::open(guarded).expect("valid files");
    assert!(can_connect(&revoked_node, &guarded).await);

    let pem = fs::read(other.path().join("node.crt")).expect("readable");
    let der = CertificateDer::from_pem_slice(&pem).expect("a certificate");
    let (_, certificate) = X509Certificate::from_der(&der).expect("a certificate");
    write(&[SerialNumber::from_slice(certificate.raw_serial())]);
    assert!(guarded.reload_if_changed().expect("valid files"));
    assert!(!can_connect(&revoked_node, &guarded).await, "as a client");
    assert!(!can_connect(&guarded, &revoked_node).await, "as a server");
    assert!(can_connect(&revoked_node, &revoked_node).await, "without a list, nothing is revoked");

    let list = one.path().join("crl.pem");
    let der = rustls_pki_types::CertificateRevocationListDer::from_pem_file(&list).expect("a list");
    fs::write(list, der).expect("writable");
    assert!(guarded.reload_if_changed().expect("DER is valid too"));
    assert!(!can_connect(&revoked_node, &guarded).await, "with the list in DER");
}

#[test]
fn the_certificate_expiry_is_parsed() {
    let folder = folder();
    let authority = authority();
    let key = KeyPair::generate().expect("randomness");
    let files = files(folder.path(), &authority);
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
    params.not_after = rcgen::date_time_ymd(2101, 2, 3);
    let certificate = params.signed_by(&key, &authority).expect("signing succeeds");
    fs::write(&files.certificate, certificate.pem()).expect("writable");
    fs::write(&files.key, key.serialize_pem()).expect("writable");
    let current = ReloadingTls::<ClientTls>::open(files).expect("valid files");
    assert_eq!(current.not_after(), 4_136_832_000, "midnight of 3 February 2101, UTC");
}

#[test]
fn expiry_warnings_start_two_weeks_ahead() {
    const DAY_SECONDS: i64 = 86_400;
    let warning =
        |left| expiry_warning(100 * DAY_SECONDS, 100 * DAY_SECONDS - left).unwrap_or_default();
    assert_eq!(warning(14 * DAY_SECONDS + 1), "");
    assert!(warning(14 * DAY_SECONDS).starts_with("expires in 14 days; replace the file"));
    assert_eq!(warning(2 * DAY_SECONDS), warning(3 * DAY_SECONDS - 1), "a day has one warning");
    assert!(warning(DAY_SECONDS - 1).starts_with("expires within a day;"));
    assert!(warning(-1).starts_with("has expired,") && warning(-1) == warning(-900 * DAY_SECONDS));
    assert_eq!(expiry_warning(0, DAY_SECONDS), None, "the expiry is unknown");
}

#[test]
fn errors_describe_the_invalid_file() {
    let folder = folder();
    let right = files(folder.path(), &authority());
    let open = |files: &TlsFiles| match ReloadingTls::<PeerTls>::open(files.clone()) {
        Ok(_) => "nothing".to_owned(),
        Err(error) => error.to_string(),
    };
    assert_eq!(open(&right), "nothing");

    let without = TlsFiles { authorities: None, ..right.clone() };
    let settings =
        Settings { peer_tls: Some(without.clone()), ..Settings::new("a", "a", Vec::new()) };
    let opened = Tls::open(&settings, &Options::default());
    assert!(matches!(opened, Err(TlsError::NoAuthorities)));
    assert!(ReloadingTls::<ClientTls>::open(without).is_ok(), "client TLS needs no CA");

    let nowhere = TlsFiles { key: folder.path().join("nowhere"), ..right.clone() };
    assert!(open(&nowhere).contains("cannot read"), "{}", open(&nowhere));
    let swapped = TlsFiles { certificate: right.key.clone(), ..right.clone() };
    assert!(open(&swapped).contains("contains no certificate"), "{}", open(&swapped));
    let swapped = TlsFiles { key: right.certificate.clone(), ..right.clone() };
    assert!(open(&swapped).contains("contains no private key"), "{}", open(&swapped));
    let revoked = TlsFiles { revoked: right.authorities.clone(), ..right };
    assert!(
        open(&revoked).contains("contains no certificate revocation list"),
        "{}",
        open(&revoked)
    );
}

#[test]
fn key_errors_name_the_fault_and_never_quote_the_key() {
    let folder = folder();
    let files = files(folder.path(), &authority());
    let key = fs::read_to_string(&files.key).expect("readable");
    let secret = key.lines().nth(2).expect("a line of base64");
    let as_numbers = format!("{:?}", secret.as_bytes()).replace(['[', ']'], "");
    let check = |files: &TlsFiles, reason: &str| {
        let tls = ReloadingTls::<ClientTls>::open(files.clone()).expect_err("a bad key");
        let jwt = crate::client::JwtKey::read("ES256", &files.key).expect_err("a bad key");
        for text in [format!("{tls} {tls:?}"), format!("{jwt} {jwt:?}")] {
            assert!(!text.contains(secret) && !text.contains(&as_numbers), "{text}");
            assert!(text.contains(reason), "{reason}: {text}");
        }
    };
    let legacy_encryption = "-----\nProc-Type: 4,ENCRYPTED\n";
    for (content, reason) in [
        (key.replace('\n', "\\n").into_bytes(), "real line breaks"),
        (key.replace('\n', " ").into_bytes(), "separate line"),
        (key.replace('\n', "").into_bytes(), "separate line"),
        (key.replace("PRIVATE", "ENCRYPTED PRIVATE").into_bytes(), "is encrypted"),
        (key.replacen("-----\n", legacy_encryption, 1).into_bytes(), "is encrypted"),
    ] {
        fs::write(&files.key, content).expect("writable");
        check(&files, reason);
    }
    check(&TlsFiles { key: key.clone().into(), ..files }, "instead of a file name");
}

#[tokio::test]
async fn a_bom_hides_no_pem_section() {
    let ours = authority();
    let other = authority();
    for bundle in [[&ours, &other], [&other, &ours]] {
        let folder = folder();
        let files = files(folder.path(), &ours);
        let bundle = bundle.map(|authority| format!("\u{feff}{}", authority.pem())).concat();
        fs::write(folder.path().join("ca.crt"), bundle).expect("writable");
        for path in [&files.certificate, &files.key] {
            let text = fs::read_to_string(path).expect("readable");
            let utf16 = "\u{feff}".encode_utf16().chain(text.encode_utf16());
            fs::write(path, Vec::from_iter(utf16.flat_map(u16::to_le_bytes))).expect("writable");
        }
        let member = ReloadingTls::<PeerTls>::open(files).expect("valid files");
        assert!(can_connect(&member, &member).await);
    }
}

#[tokio::test]
async fn revocation_lists_reject_only_the_certificates_they_name() {
    let root = authority();
    let serial = [SerialNumber::from(7_u64)];
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, "intermediate");
    params.serial_number = Some(serial[0].clone());
    let key = KeyPair::generate().expect("randomness");
    let intermediate = Authority::signed_by(params, key, &root).expect("signing succeeds");
    let folder = folder();
    let files = files(folder.path(), &intermediate);
    let leaf = fs::read_to_string(&files.certificate).expect("readable");
    fs::write(&files.certificate, leaf + &intermediate.pem()).expect("writable");
    fs::write(folder.path().join("ca.crt"), root.pem()).expect("writable");
    let member = ReloadingTls::<PeerTls>::open(files.clone()).expect("valid files");
    let list = revocation_list;
    for (case, lists, is_accepted) in [
        ("the root has no list", list(&intermediate, &[]), true),
        ("the intermediate has no list", list(&root, &[]), true),
        ("another root has the same name", list(&authority(), &[]), true),
        ("another issuer lists the serial", list(&intermediate, &serial), true),
        ("the intermediate is revoked", list(&root, &serial), false),
        ("a second list revokes it", list(&root, &[]) + &list(&root, &serial), false),
    ] {
        let path = folder.path().join("crl.pem");
        fs::write(&path, lists).expect("writable");
        let files = TlsFiles { revoked: Some(path), ..files.clone() };
        let checking = ReloadingTls::<PeerTls>::open(files).expect("valid files");
        assert_eq!(can_connect(&member, &checking).await, is_accepted, "as a client: {case}");
        assert_eq!(can_connect(&checking, &member).await, is_accepted, "as a server: {case}");
    }
}

#[tokio::test]
async fn a_certificate_of_the_ca_file_identifies_its_holder() {
    let open = |change: fn(&mut CertificateParams)| {
        let folder = folder();
        let key = KeyPair::generate().expect("randomness");
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let files = files(folder.path(), &authority());
        let files = TlsFiles { authorities: Some(files.certificate.clone()), ..files };
        let certificate = params.self_signed(&key).expect("signing succeeds");
        fs::write(&files.certificate, certificate.pem()).expect("writable");
        fs::write(&files.key, key.serialize_pem()).expect("writable");
        ReloadingTls::<PeerTls>::open(files).expect("valid files")
    };
    let shared = open(|_| {});
    let other = open(|_| {});
    assert!(can_connect(&shared, &shared).await);
    assert!(!can_connect(&shared, &other).await);
    for unfit in [
        open(|it| it.not_after = rcgen::date_time_ymd(2001, 1, 1)),
        open(|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]),
        open(|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]),
        open(|it| it.subject_alt_names.clear()),
    ] {
        assert!(!can_connect(&unfit, &unfit).await);
    }
}
