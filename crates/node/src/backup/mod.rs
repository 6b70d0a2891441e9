//! Backup files: the state of a cluster, from which a new cluster can be restored.
//!
//! A backup is in Althing's format or in etcd's. Both are a multiple of 512 bytes followed by its
//! SHA-256, which etcd's tools check when they save a snapshot.

mod archive;
mod etcd_folder;
mod native;
mod restore;

use std::fs::File;
use std::io::{self, Read as _, Write};
use std::path::Path;

use althing_etcd_file::{Database, Export, has_bolt_header, users_without_etcd_password};
use althing_keyspace::{Imported, Key, Keyspace, RestoreError, Snapshot};
use althing_replication::runtime::SettingsError;
use althing_storage::OpenError;
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

pub use self::etcd_folder::MissingChange;
pub use self::restore::restore;

/// Size of the trailing checksum in bytes.
const CHECKSUM_SIZE: usize = SHA256_OUTPUT_LEN;

/// The format of a backup file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupFormat {
    /// Althing's format, which is smaller and faster to read.
    Althing,
    /// etcd's snapshot file, which both etcd and Althing restore.
    Etcd,
}

impl BackupFormat {
    /// The request header by which a client of `Maintenance/Snapshot` chooses the format.
    pub const HEADER: &str = "althing-snapshot-format";

    /// Returns the value for [`Self::HEADER`].
    pub const fn name(self) -> &'static str {
        match self {
            Self::Althing => "althing",
            Self::Etcd => "etcd",
        }
    }
}

/// The verified contents of a backup file, or of etcd's data folder.
#[derive(Debug)]
pub struct Backup {
    /// The state.
    pub keyspace: Keyspace,
    /// The format of the source.
    pub format: BackupFormat,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// The keys whose lease was missing in etcd's database. They never expire.
    pub detached: Vec<Key>,
    /// The number of members that the source names, which can include former ones, or zero.
    pub members: usize,
    /// The peer URLs of those members, if the source is etcd's.
    pub peer_urls: Vec<String>,
}

impl Backup {
    /// Reads a backup file of either format, or the data folder of a stopped etcd. A file that is
    /// packed with zip or gzip is first unpacked into the folder for temporary files.
    ///
    /// # Errors
    /// Fails if the source is unreadable, damaged or not a backup.
    pub fn read(path: &Path) -> Result<Self, ReadOrRestoreError> {
        Self::read_with(path, Database::open)
    }

    /// Like [`Self::read`], but accepts a file of etcd whose checksum is missing or wrong.
    ///
    /// # Errors
    /// See [`Self::read`].
    pub fn read_unverified(path: &Path) -> Result<Self, ReadOrRestoreError> {
        Self::read_with(path, Database::open_unverified)
    }

    fn read_with(
        path: &Path,
        open_etcd_file: fn(File) -> Result<Database, althing_etcd_file::Error>,
    ) -> Result<Self, ReadOrRestoreError> {
        if path.is_dir() {
            let database = Database::open_folder(path)?;
            return Self::load_etcd(&database, path.join("member/snap/db").metadata()?.len());
        }
        let read_start = |file: &File| {
            let mut start = Vec::new();
            file.take(32).read_to_end(&mut start).map(|_| start)
        };
        let mut file = File::open(path)?;
        let mut start = read_start(&file)?;
        if let Some(unpacked) = archive::unpack(&start, &file)? {
            (start, file) = (read_start(&unpacked)?, unpacked);
        }
        if has_bolt_header(&start) {
            let bytes = file.metadata()?.len();
            return Self::load_etcd(&open_etcd_file(file)?, bytes);
        }
        let (keyspace, bytes) = native::BackupReader::read(start.chain(file))?;
        let members = keyspace.members().len();
        Ok(Self {
            keyspace,
            format: BackupFormat::Althing,
            bytes,
            detached: Vec::new(),
            members,
            peer_urls: Vec::new(),
        })
    }

    fn load_etcd(database: &Database, bytes: u64) -> Result<Self, ReadOrRestoreError> {
        let members = database.member_count()?;
        let peer_urls = database.peer_urls()?;
        Ok(Self { members, peer_urls, ..Self::of_etcd(database.load()?, bytes) })
    }

    /// Wraps a state that came from `bytes` bytes of etcd's data.
    pub fn of_etcd(Imported { keyspace, detached }: Imported, bytes: u64) -> Self {
        Self {
            keyspace,
            format: BackupFormat::Etcd,
            bytes,
            detached,
            members: 0,
            peer_urls: Vec::new(),
        }
    }

    /// Counts and hashes the contents.
    pub fn summary(&self) -> BackupSummary {
        BackupSummary::of(&self.keyspace, self.bytes)
    }
}

/// Writes a complete backup file and returns its size in bytes.
///
/// # Errors
/// Returns the first error of `target`.
pub fn write_backup(
    format: BackupFormat,
    snapshot: &Snapshot,
    target: &mut dyn Write,
) -> io::Result<u64> {
    let writer = BackupWriter::new(format, snapshot, &mut || {});
    let checksum = writer.write_body(target)?;
    target.write_all(&checksum)?;
    Ok(writer.file_size())
}

/// A backup whose size is known before it is written.
pub(crate) enum BackupWriter<'a> {
    Althing { snapshot: &'a Snapshot, state_size: u64 },
    Etcd(Export<'a>),
}

impl<'a> BackupWriter<'a> {
    /// Reads the whole state once to compute the size. Calls `pause` between small steps.
    pub(crate) fn new(
        format: BackupFormat,
        snapshot: &'a Snapshot,
        pause: &mut dyn FnMut(),
    ) -> Self {
        match format {
            BackupFormat::Althing => {
                Self::Althing { snapshot, state_size: native::state_size(snapshot, pause) }
            }
            BackupFormat::Etcd => Self::Etcd(Export::with_pauses(snapshot, pause)),
        }
    }

    /// Returns the size of the file in bytes, including the checksum.
    pub(crate) const fn file_size(&self) -> u64 {
        let body = match self {
            Self::Althing { state_size, .. } => native::body_size(*state_size),
            Self::Etcd(export) => export.size(),
        };
        body + CHECKSUM_SIZE as u64
    }

    /// Writes the file without its checksum, and returns the checksum.
    pub(crate) fn write_body(&self, target: &mut dyn Write) -> io::Result<Vec<u8>> {
        let mut target = Hashing { target, digest: Context::new(&SHA256) };
        match self {
            Self::Althing { snapshot, state_size } => {
                native::write_body(snapshot, *state_size, &mut target)?;
            }
            Self::Etcd(export) => export.write(&mut target)?,
        }
        Ok(target.digest.finish().as_ref().to_vec())
    }
}

/// Hashes the bytes that pass through it.
struct Hashing<'a> {
    target: &'a mut dyn Write,
    digest: Context,
}

impl Write for Hashing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.target.write(bytes)?;
        self.digest.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.target.flush()
    }
}

/// An error from reading or restoring a backup.
#[derive(Debug, thiserror::Error)]
pub enum ReadOrRestoreError {
    /// The file is unreadable, empty or compressed.
    #[error("{0}")]
    Read(#[from] io::Error),
    /// The file does not start with a supported backup header.
    #[error("not a snapshot file of Althing or etcd, or one of an unsupported version")]
    UnknownFormat,
    /// The file is truncated or damaged.
    #[error("checksum mismatch: the file is truncated or damaged")]
    Checksum,
    /// The state inside the file cannot be decoded.
    #[error("{0}")]
    State(#[from] RestoreError),
    /// etcd's file or data folder cannot be used.
    #[error(transparent)]
    Etcd(#[from] althing_etcd_file::Error),
    /// The settings are invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The settings describe a node that joins a running cluster.
    #[error("a snapshot cannot be restored on a node that joins a running cluster")]
    JoinNotAllowed,
    /// The data folder cannot be opened.
    #[error("{0}")]
    Open(OpenError),
    /// The data folder is not empty.
    #[error("the data folder is not empty")]
    InUse,
    /// The revision bump would overflow the revision.
    #[error("the requested revision bump is too large")]
    RevisionOverflow,
    /// The state cannot be written into the data folder.
    #[error("{0}")]
    Write(String),
}

/// Statistics about the contents of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    /// The revision of the last write.
    pub revision: i64,
    /// The last compacted revision, or at most zero if the history was never compacted.
    pub compacted_revision: i64,
    /// Number of keys.
    pub keys: usize,
    /// Number of active leases.
    pub leases: usize,
    /// Whether authentication is enabled.
    pub has_users: bool,
    /// The size of the file, in bytes.
    pub bytes: u64,
    /// A hash of the whole state. Equal states have equal hashes.
    pub hash: u64,
    /// The memory that the state needs, in bytes. The quota applies to it.
    pub memory: u64,
    /// The users who cannot log in to etcd with this state, because Althing hashed their password.
    pub users_without_etcd_password: Vec<String>,
}

impl BackupSummary {
    /// Describes `keyspace`, whose file has `bytes` bytes.
    pub fn of(keyspace: &Keyspace, bytes: u64) -> Self {
        Self {
            revision: keyspace.revision(),
            compacted_revision: keyspace.compacted_revision(),
            keys: keyspace.key_count(),
            leases: keyspace.leases().len(),
            has_users: keyspace.auth().is_enabled(),
            bytes,
            hash: keyspace.hash(),
            memory: keyspace.size_bytes(),
            users_without_etcd_password: users_without_etcd_password(keyspace.auth()),
        }
    }
}
