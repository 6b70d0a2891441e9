//! Password hashing and verification, with limits on concurrency.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::thread::available_parallelism;

use althing_keyspace::PasswordHash;
use argon2::Argon2;
use argon2::password_hash::{PasswordHasher as _, PasswordVerifier as _};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use zeroize::Zeroizing;

/// Hashes and verifies passwords with Argon2id (19 MiB, two passes).
///
/// Hashing is expensive by design. It runs on a few blocking threads with a bounded queue, so a
/// flood of logins cannot exhaust memory or CPU.
#[derive(Clone)]
pub(super) struct PasswordService {
    workers: Arc<Semaphore>,
    queue_slots: Arc<Semaphore>,
    by_address: PendingByAddress,
}

/// The pending password checks of each client address.
type PendingByAddress = Arc<Mutex<HashMap<IpAddr, AddressQueue>>>;

struct AddressQueue {
    count: usize,
    /// Limits how many checks of this address can enter the shared queue.
    admission: Arc<Semaphore>,
}

/// Counts one pending check against its address until dropped.
struct AddressPermit {
    by_address: PendingByAddress,
    address: IpAddr,
    admission: Arc<Semaphore>,
}

impl Drop for AddressPermit {
    fn drop(&mut self) {
        let mut by_address = self.by_address.lock();
        if let Entry::Occupied(mut queue) = by_address.entry(self.address) {
            queue.get_mut().count -= 1;
            if queue.get().count == 0 {
                queue.remove();
            }
        }
    }
}

/// Maximum number of queued password checks. The limit is high because all clients log in together
/// after a restart, and etcd clients do not retry a rejected login.
const QUEUED_MAX: usize = 1024;

/// Maximum number of pending checks per address, so that one address cannot block all logins.
const PENDING_PER_ADDRESS_MAX: usize = QUEUED_MAX / 4;

/// Maximum number of checks per address in the shared queue. A flood from one address delays other
/// clients by at most this many checks.
const QUEUED_PER_ADDRESS_MAX: usize = 2;

/// Maps an IPv6 address to its /64 prefix, because one host can use the whole prefix.
fn address_group(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// A dummy hash that matches no password. Unknown users are checked against it, so that timing does
/// not reveal which users exist.
const DUMMY_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$bm9ib2R5IGhhcyB0aGlz\
    $bm9ib2R5IGhhcyB0aGlzIHBhc3N3b3JkIGF0IGFsbCE";

impl Default for PasswordService {
    fn default() -> Self {
        // Leave half of the CPUs for other work.
        let processors = available_parallelism().map_or(1, usize::from);
        let workers = (processors / 2).clamp(1, 4);
        Self {
            workers: Arc::new(Semaphore::new(workers)),
            queue_slots: Arc::new(Semaphore::new(workers + QUEUED_MAX)),
            by_address: Arc::default(),
        }
    }
}

impl PasswordService {
    /// Hashes a new password with a random salt.
    ///
    /// # Errors
    /// Fails if the queue is full.
    pub(super) async fn hash(&self, password: Zeroizing<String>) -> Result<PasswordHash, Status> {
        self.run_limited(move || {
            let hash = Argon2::default().hash_password(password.as_bytes());
            // Hashing fails only without randomness or with invalid parameters.
            hash.map(|hash| PasswordHash::new(hash.to_string())).expect("randomness")
        })
        .await
    }

    /// Verifies a password against `hash`. An unknown user (`None`) takes equally long.
    ///
    /// # Errors
    /// Fails if the shared queue or the queue of `address` is full.
    pub(super) async fn verify(
        &self,
        password: Zeroizing<String>,
        hash: Option<PasswordHash>,
        address: Option<IpAddr>,
    ) -> Result<bool, Status> {
        let one = address.map(|address| self.acquire_address_permit(address)).transpose()?;
        let admission = match &one {
            Some(one) => Some(Arc::clone(&one.admission).acquire_owned().await),
            None => None,
        };
        self.run_limited(move || {
            let _held = (one, admission);
            let text = hash.as_ref().map_or(DUMMY_HASH, PasswordHash::expose);
            matches_hash(&password, text) && hash.is_some()
        })
        .await
    }

    fn acquire_address_permit(&self, address: IpAddr) -> Result<AddressPermit, Status> {
        let mut by_address = self.by_address.lock();
        let address = address_group(address);
        let all = by_address.values().map(|queue| queue.count).sum::<usize>();
        let new = || AddressQueue {
            count: 0,
            admission: Arc::new(Semaphore::new(QUEUED_PER_ADDRESS_MAX)),
        };
        let queue = by_address.entry(address).or_insert_with(new);
        if all >= QUEUED_MAX || queue.count >= PENDING_PER_ADDRESS_MAX {
            if queue.count == 0 {
                by_address.remove(&address);
            }
            return Err(too_many_requests());
        }
        queue.count += 1;
        let admission = Arc::clone(&queue.admission);
        Ok(AddressPermit { by_address: Arc::clone(&self.by_address), address, admission })
    }

    /// Waits for a permit and runs `work` on a blocking thread. The permit is held until the work
    /// finishes, even if the client disconnects.
    async fn run_limited<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let Ok(queue_slot) = Arc::clone(&self.queue_slots).try_acquire_owned() else {
            return Err(too_many_requests());
        };
        let worker = Arc::clone(&self.workers).acquire_owned().await;
        let held: (OwnedSemaphorePermit, _) =
            (queue_slot, worker.expect("the semaphore is never closed"));
        let done = althing_spawn::blocking_task(move || {
            let outcome = work();
            drop(held);
            outcome
        });
        done.await.map_err(|_| Status::unavailable("etcdserver: server stopped"))
    }
}

/// Verifies a password against an Argon2 hash, or against a bcrypt hash that came from etcd.
fn matches_hash(password: &str, hash: &str) -> bool {
    if althing_etcd_file::is_bcrypt(hash) {
        return bcrypt::verify(password, hash).unwrap_or(false);
    }
    argon2::PasswordHash::new(hash)
        .is_ok_and(|parsed| Argon2::default().verify_password(password.as_bytes(), &parsed).is_ok())
}

fn too_many_requests() -> Status {
    Status::resource_exhausted("etcdserver: too many requests")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(text: &str) -> Zeroizing<String> {
        Zeroizing::new(text.to_owned())
    }

    #[tokio::test]
    async fn a_hash_matches_only_its_password() {
        let passwords = PasswordService::default();
        let hash = passwords.hash(secret("open sesame")).await.expect("the queue is empty");
        let again = passwords.hash(secret("open sesame")).await.expect("the queue is empty");
        assert_ne!(hash, again, "each hash has a new salt");
        assert!(!hash.expose().contains("sesame"));
        let verify = async |text, hash| {
            passwords.verify(secret(text), hash, None).await.expect("the queue has room")
        };
        assert!(verify("open sesame", Some(hash.clone())).await);
        assert!(!verify("open barley", Some(hash)).await);
        assert!(!verify("", Some(PasswordHash::new("nonsense"))).await);
        assert!(!verify("", None).await);
    }

    #[test]
    fn the_dummy_hash_has_the_real_parameters() {
        let parsed = argon2::PasswordHash::new(DUMMY_HASH).expect("valid input");
        let made = Argon2::default().hash_password(b"x").expect("randomness");
        assert_eq!(parsed.params.to_string(), made.params.to_string());
        assert_eq!(parsed.algorithm, made.algorithm);
        assert_eq!(parsed.hash.map(|hash| hash.len()), made.hash.map(|hash| hash.len()));
    }

    #[test]
    fn one_address_cannot_fill_the_queue() {
        let [one, same, other] = ["2001:db8::1", "2001:db8::ffff:2", "2001:db8:0:1::1"]
            .map(|address| address_group(address.parse().expect("an address")));
        assert!(one == same && one != other);
        let passwords = PasswordService::default();
        let [here, there] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from);
        let mut queue: Vec<_> = (0..PENDING_PER_ADDRESS_MAX)
            .map(|_| passwords.acquire_address_permit(here).expect("the queue has room"))
            .collect();
        assert!(passwords.acquire_address_permit(here).is_err());
        let other = passwords.acquire_address_permit(there).expect("it is the first");
        queue.pop();
        queue.push(passwords.acquire_address_permit(here).expect("one slot was freed"));
        drop((queue, other));
        assert!(passwords.by_address.lock().is_empty());
    }

    #[tokio::test]
    async fn the_queue_is_bounded() {
        let passwords = PasswordService::default();
        let all = passwords.queue_slots.available_permits();
        let (go, gone) = std::sync::mpsc::channel::<()>();
        let gone = Arc::new(Mutex::new(gone));
        let mut waiting = tokio::task::JoinSet::new();
        for _ in 0..all {
            let passwords = passwords.clone();
            let gone = Arc::clone(&gone);
            let wait = move || gone.lock().recv().is_err();
            waiting.spawn(async move { passwords.run_limited(wait).await.unwrap_or(false) });
        }
        while passwords.queue_slots.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        let refused = passwords.run_limited(|| ()).await.expect_err("the queue is full");
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        drop(go);
        assert!(waiting.join_all().await.into_iter().all(|done| done));
        passwords.run_limited(|| ()).await.expect("the queue is empty");
    }
}
