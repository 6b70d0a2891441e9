//! What the engine holds for a share: its record, its former digests, and a group for each content.

use std::time::{Duration, SystemTime};

use althing_client::kv::{Entry, Write};
use althing_client::{Client, Group};
use althing_engine_api::engine::Page;
use althing_engine_api::{Error, ErrorKind};
use althing_swarm::Digest;

use super::Share;
use super::network::{Admission, Network, Presence};

/// The start of the name of each share's key and groups.
const KEY_PREFIX: &str = "althing/shares/";
/// The start of the key with a share's former digests, by which a receiver knows an old copy.
const FORMER_DIGESTS_PREFIX: &str = "althing/shared/";
const FORMER_DIGESTS_MAX: usize = 32;
/// The version of the key, the members' payloads, the manifest and the messages.
const PROTOCOL_VERSION: &str = "1";

/// What the engine knows of a share, without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The name of the share.
    pub name: String,
    /// The digest of its content in hex, and when that was published. `None` if its source is
    /// another version of Althing.
    pub content: Option<(String, SystemTime)>,
    /// The role and the `HOST:PORT` of each live peer.
    pub peers: Vec<(Role, String)>,
}

/// Lists one page of the shares with their peers.
pub async fn list(client: &Client, page: &Page) -> Result<Vec<Status>, Error> {
    let kv = client.kv();
    let mut shares = Vec::new();
    for (name, _) in kv.list_names(KEY_PREFIX, page).await? {
        let share = Share::new(client, &name);
        let Some(entry) = kv.get(&share.key()?).await? else { continue };
        let mut status = Status { name, content: None, peers: Vec::new() };
        if let Some(record) = ShareRecord::parse(&entry.value) {
            let time = SystemTime::UNIX_EPOCH + Duration::from_millis(record.time);
            status.content = Some((hex(&record.digest), time));
            let contacts = share.contacts(&record).await?;
            status.peers =
                contacts.into_iter().map(|contact| (contact.role, contact.address)).collect();
        }
        shares.push(status);
    }
    Ok(shares)
}

/// The content that a name stands for. Its key has `VERSION DIGEST SECRET TIME`.
#[derive(Clone, Copy)]
pub(super) struct ShareRecord {
    pub(super) digest: Digest,
    pub(super) secret: [u8; 32],
    /// Unix time in milliseconds, or more if the record before it says so.
    pub(super) time: u64,
}

/// How to reach a peer. Its payload has `ROLE ADDRESS FINGERPRINT`.
#[derive(Clone, Debug)]
pub(super) struct Contact {
    pub(super) role: Role,
    pub(super) address: String,
    pub(super) fingerprint: Digest,
}

/// What a peer of a share has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The original.
    Source,
    /// Some of the pieces.
    Fetching,
    /// A whole copy.
    Complete,
}

const ROLE_NAMES: [(Role, &str); 3] =
    [(Role::Source, "source"), (Role::Fetching, "fetching"), (Role::Complete, "complete")];

impl Share {
    pub(super) async fn read_record(&self) -> Result<Option<ShareRecord>, Error> {
        let Some(entry) = self.client.kv().get(&self.key()?).await? else { return Ok(None) };
        ShareRecord::parse(&entry.value).map(Some).ok_or_else(|| {
            let message = format!("the share `{}` is of another version of Althing", self.name);
            Error::new(ErrorKind::Unsupported, message).with_hint("use the version of its source")
        })
    }

    /// Makes the name stand for `digest`. The same content keeps its secret, and so its peers.
    pub(super) async fn publish_digest(&self, digest: Digest) -> Result<ShareRecord, Error> {
        let kv = self.client.kv();
        let key = self.key()?;
        loop {
            let found = kv.get(&key).await?;
            let former = found.as_ref().and_then(|entry| ShareRecord::parse(&entry.value));
            if let Some(record) = former.filter(|record| record.digest == digest) {
                return Ok(record);
            }

            if let Some(former) = former {
                let digests = [former.digest].into_iter().chain(self.former_versions().await?);
                let words =
                    Vec::from_iter(digests.take(FORMER_DIGESTS_MAX).map(|digest| hex(&digest)));
                kv.write(Write::put(self.former_digests_key(), words.join(" "))).await?;
            }

            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
            let time = former.map_or(now, |record| now.max(record.time.saturating_add(1)));
            let record = ShareRecord { digest, secret: rand::random(), time };
            if self.write_record_if_unchanged(&record, found).await? {
                return Ok(record);
            }
        }
    }

    /// Returns the digests that the name has stood for, the latest first.
    pub(super) async fn former_versions(&self) -> Result<Vec<Digest>, Error> {
        let value =
            self.client.kv().get(&self.former_digests_key()).await?.map(|entry| entry.value);
        Ok(String::from_utf8_lossy(&value.unwrap_or_default())
            .split(' ')
            .filter_map(from_hex)
            .collect())
    }

    pub(super) fn former_digests_key(&self) -> String {
        format!("{FORMER_DIGESTS_PREFIX}{}", self.name)
    }

    /// Returns `NAME` for `NAME/DIGEST`.
    pub(super) fn unversioned_name(&self) -> &str {
        let versioned = self.name.rsplit_once('/').filter(|(_, digest)| from_hex(digest).is_some());
        versioned.map_or(&self.name, |(name, _)| name)
    }

    /// Writes a source's record again if the engine has lost it. Returns `false` if the name has a
    /// newer one.
    pub(super) async fn restore_lost_record(&self, record: &ShareRecord) -> Result<bool, Error> {
        let found = self.client.kv().get(&self.key()?).await?;
        match found.as_ref().map(|entry| ShareRecord::parse(&entry.value)) {
            Some(Some(current)) if current.secret == record.secret => Ok(true),
            Some(current) if current.is_none_or(|stored| stored.time >= record.time) => Ok(false),
            _ => self.write_record_if_unchanged(record, found).await.map(|_| true),
        }
    }

    /// Returns `false` if the key is no longer as it was `found`.
    async fn write_record_if_unchanged(
        &self,
        record: &ShareRecord,
        found: Option<Entry>,
    ) -> Result<bool, Error> {
        let ShareRecord { digest, secret, time } = record;
        let write = Write::put(
            self.key()?,
            format!("{PROTOCOL_VERSION} {} {} {time}", hex(digest), hex(secret)),
        );
        let write = match found {
            Some(entry) => write.if_revision(entry.revision),
            None => write.if_absent(),
        };
        Ok(self.client.kv().write(write).await?.is_some())
    }

    pub(super) async fn contacts(&self, record: &ShareRecord) -> Result<Vec<Contact>, Error> {
        let members = self.peer_group(record).members().await?;
        Ok(members.iter().filter_map(|member| Contact::parse(&member.payload)).collect())
    }

    pub(super) fn key(&self) -> Result<String, Error> {
        althing_engine_api::engine::check_name("share", &self.name)?;
        Ok(format!("{KEY_PREFIX}{}", self.name))
    }

    /// Peers with another secret are of no use, even if they have the same content.
    pub(super) fn peer_group(&self, record: &ShareRecord) -> Group {
        let swarm = hex(&super::files::digest(&record.secret)[..6]);
        self.client.group(&format!("{KEY_PREFIX}{}/{swarm}", self.name))
    }
}

impl ShareRecord {
    /// Returns the presence of a peer of this content that serves nobody.
    pub(super) fn presence<'a>(&self, share: &'a Share, network: &'a Network) -> Presence<'a> {
        let group = share.peer_group(self);
        let admission = Admission::SameSecret;
        Presence { network, share, group, secret: self.secret, admission, incoming: None }
    }

    fn parse(value: &[u8]) -> Option<Self> {
        let [PROTOCOL_VERSION, digest, secret, time] = split_words(value)? else { return None };
        Some(Self {
            digest: from_hex(digest)?,
            secret: from_hex(secret)?,
            time: time.parse().ok()?,
        })
    }
}

impl Contact {
    pub(super) fn id(&self) -> u64 {
        peer_id(&self.fingerprint)
    }

    pub(super) fn payload(&self) -> String {
        let (_, role) =
            ROLE_NAMES.iter().find(|(role, _)| *role == self.role).expect("each role has a name");
        format!("{role} {} {}", self.address, hex(&self.fingerprint))
    }

    pub(super) fn parse(payload: &[u8]) -> Option<Self> {
        let [role, address, fingerprint] = split_words(payload)?;
        let (role, _) = *ROLE_NAMES.iter().find(|(_, name)| *name == role)?;
        let address =
            Some(address).filter(|text| text.bytes().all(|byte| byte.is_ascii_graphic()))?;
        Some(Self { role, address: address.to_owned(), fingerprint: from_hex(fingerprint)? })
    }
}

pub(super) fn peer_id(fingerprint: &Digest) -> u64 {
    u64::from_le_bytes(fingerprint.as_chunks().0[0])
}

pub(super) fn split_words<const N: usize>(bytes: &[u8]) -> Option<[&str; N]> {
    Vec::from_iter(str::from_utf8(bytes).ok()?.split(' ')).try_into().ok()
}

pub(super) fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

pub(super) fn parse_digest(text: &str) -> Result<Digest, Error> {
    from_hex(text).ok_or_else(|| {
        Error::new(ErrorKind::Input, format!("{text:?} is no digest"))
            .with_hint("write the 64 hexadecimal digits that `althing share -o json` prints")
    })
}

pub(super) fn from_hex(text: &str) -> Option<[u8; 32]> {
    hex::FromHex::from_hex(text).ok()
}
