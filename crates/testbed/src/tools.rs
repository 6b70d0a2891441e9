//! Finds external programs and reports skipped tests.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// Finds the program `name` in `PATH` or `/usr/sbin`. If it is missing, reports `test` as skipped
/// and names the Debian `package` to install.
pub fn tool(test: &str, name: &str, package: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .chain(["/usr/sbin".into()])
        .map(|folder| folder.join(name))
        .find(|file| file.is_file());
    if found.is_none() {
        skip(test, &format!("{name} is not installed (Debian: apt-get install {package})"));
    }
    found
}

/// Finds `etcd`, `etcdctl` or `etcdutl` of etcd 3.5, in the folder named by `ALTHING_ETCD_3_5` or
/// where `cargo xtask test` installs them. If `program` is missing, reports `test` as skipped.
///
/// # Panics
/// Panics if the variable names a folder without `program`.
pub fn etcd_3_5(test: &str, program: &str) -> Option<PathBuf> {
    let source = "etcd 3.5 from a Debian mirror";
    installed(test, program, "ALTHING_ETCD_3_5", "etcd-3.5/usr/bin", source)
}

/// Like [`etcd_3_5`], for etcd 3.6 and `ALTHING_ETCD_3_6`.
///
/// # Panics
/// Panics if the variable names a folder without `program`.
pub fn etcd_3_6(test: &str, program: &str) -> Option<PathBuf> {
    installed(test, program, "ALTHING_ETCD_3_6", "etcd-3.6/bin", "etcd 3.6 with Go 1.26 or later")
}

/// Like [`etcd_3_5`], for etcd 3.7 and `ALTHING_ETCD_3_7`.
///
/// # Panics
/// Panics if the variable names a folder without `program`.
pub fn etcd_3_7(test: &str, program: &str) -> Option<PathBuf> {
    installed(test, program, "ALTHING_ETCD_3_7", "etcd-3.7/bin", "etcd 3.7 with Go 1.26 or later")
}

/// Finds a program of Kubernetes, such as `kube-apiserver`, in the folder named by
/// `ALTHING_KUBERNETES` or where `cargo xtask test` installs it. If `program` is missing, reports
/// `test` as skipped.
///
/// # Panics
/// Panics if the variable names a folder without `program`.
pub fn kubernetes(test: &str, program: &str) -> Option<PathBuf> {
    let source = "kubernetes-server and kubernetes-client from conda-forge with micromamba";
    installed(test, program, "ALTHING_KUBERNETES", "kubernetes/bin", source)
}

/// Finds `mysqld` of MySQL, in the folder named by `ALTHING_MYSQL` or where `cargo xtask test`
/// installs it. If it is missing, reports `test` as skipped.
///
/// # Panics
/// Panics if the variable names a folder without the program.
pub fn mysql(test: &str) -> Option<PathBuf> {
    let source = "mysql-server from conda-forge with micromamba";
    installed(test, "mysqld", "ALTHING_MYSQL", "mysql/bin", source)
}

/// Finds a program of Valkey, in the folder named by `ALTHING_VALKEY` or where `cargo xtask test`
/// installs it. If `program` is missing, reports `test` as skipped.
///
/// # Panics
/// Panics if the variable names a folder without `program`.
pub fn valkey(test: &str, program: &str) -> Option<PathBuf> {
    let source = "valkey-server from conda-forge with micromamba";
    installed(test, program, "ALTHING_VALKEY", "valkey/bin", source)
}

/// Finds a program of RabbitMQ 4, in the folder named by `ALTHING_RABBITMQ` or where `cargo xtask
/// test` installs it. If `program` is missing, reports `test` as skipped.
///
/// # Panics
/// Panics if the variable names a folder without `program`.
pub fn rabbitmq(test: &str, program: &str) -> Option<PathBuf> {
    let source = "rabbitmq-server from conda-forge with micromamba";
    installed(test, program, "ALTHING_RABBITMQ", "rabbitmq/bin", source)
}

/// Finds `nats-server` 2.10 or later, in the folder named by `ALTHING_NATS` or where `cargo xtask
/// test` installs it. If it is missing, reports `test` as skipped.
///
/// # Panics
/// Panics if the variable names a folder without the program.
pub fn nats(test: &str) -> Option<PathBuf> {
    let source = "NATS 2.10 from a Debian mirror";
    installed(test, "nats-server", "ALTHING_NATS", "nats/usr/sbin", source)
}

/// Finds a current `nats-server`, in the folder named by `ALTHING_NATS_CURRENT` or where `cargo
/// xtask test` installs it. If it is missing, reports `test` as skipped.
///
/// # Panics
/// Panics if the variable names a folder without the program.
pub fn nats_current(test: &str) -> Option<PathBuf> {
    let source = "NATS 2.15 with Go 1.26 or later";
    installed(test, "nats-server", "ALTHING_NATS_CURRENT", "nats-current/bin", source)
}

/// Finds the folder with the jars of Apache Kafka: the one named by `ALTHING_KAFKA`, or where
/// `cargo xtask test` installs them. If it is missing, reports `test` as skipped.
pub fn kafka(test: &str) -> Option<PathBuf> {
    // The jars of a distribution have their versions in their names.
    std::env::var_os("ALTHING_KAFKA").map(PathBuf::from).or_else(|| {
        let source = "Apache Kafka from Maven Central with mvn";
        let jar = installed(test, "kafka_2.13.jar", "ALTHING_KAFKA", "kafka/libs", source)?;
        jar.parent().map(Path::to_owned)
    })
}

/// Like [`kafka`], for jetcd and `ALTHING_JETCD`.
///
/// # Panics
/// Panics if the variable names a folder without `jetcd-core.jar`.
pub fn jetcd(test: &str) -> Option<PathBuf> {
    let source = "jetcd from Maven Central with mvn";
    let jar = installed(test, "jetcd-core.jar", "ALTHING_JETCD", "jetcd/libs", source)?;
    jar.parent().map(Path::to_owned)
}

/// Finds another build of `althing` for a soak test: a commit or `planted`. Returns `None` unless
/// `cargo xtask test --soak` runs, which builds them.
pub fn other_althing(test: &str, name: &str) -> Option<PathBuf> {
    std::env::var_os("ALTHING_SOAK")?;
    let found = in_target_folder(&format!("servers/althing-{name}/althing"));
    if found.is_none() {
        skip(
            test,
            &format!("althing-{name} is not in the target folder (cargo xtask test --soak)"),
        );
    }
    found
}

/// Finds the page that `cargo xtask lab` builds. If it is missing, reports `test` as skipped.
pub fn lab_page(test: &str) -> Option<PathBuf> {
    let found = in_target_folder("lab/lab.html");
    if found.is_none() {
        skip(test, "the lab is not built (cargo xtask lab)");
    }
    found
}

fn in_target_folder(path: &str) -> Option<PathBuf> {
    // A test binary is in `TARGET/PROFILE/deps` or in `TARGET/TRIPLE/PROFILE/deps`.
    let binary = std::env::current_exe().unwrap_or_default();
    binary.ancestors().skip(3).take(2).map(|target| target.join(path)).find(|file| file.is_file())
}

fn installed(
    test: &str,
    program: &str,
    variable: &str,
    folder: &str,
    source: &str,
) -> Option<PathBuf> {
    if let Some(folder) = std::env::var_os(variable) {
        let file = Path::new(&folder).join(program);
        assert!(file.is_file(), "{variable} is set, but {} does not exist", file.display());
        return Some(file);
    }
    let found = in_target_folder(&format!("servers/{folder}/{program}"));
    if found.is_none() {
        // `xtask/src/servers.rs` recognizes this reason by its first words.
        let reason = format!(
            "{program} is not in the target folder (`cargo xtask test` installs {source}; or set \
             {variable} to the folder that holds it)"
        );
        skip(test, &reason);
    }
    found
}

/// Prints `SKIPPED: test: reason`, and appends that line to the file named by `ALTHING_SKIPPED`.
///
/// # Panics
/// Panics if the variable is set and the file cannot be written.
pub fn skip(test: &str, reason: &str) {
    let line = format!("SKIPPED: {test}: {reason}\n");
    eprint!("{line}");
    if let Some(path) = std::env::var_os("ALTHING_SKIPPED") {
        let file = OpenOptions::new().append(true).create(true).open(path);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.expect("the file in ALTHING_SKIPPED is writable");
    }
}

/// Returns the name of the running test binary without Cargo's hash suffix.
pub fn test_binary_name() -> String {
    let program = std::env::args().next().unwrap_or_default();
    let stem = Path::new(&program).file_stem().unwrap_or_default().to_string_lossy();
    stem.rsplit_once('-').map_or(&*stem, |(name, _)| name).to_owned()
}
