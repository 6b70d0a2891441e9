//! Password hashing and verification, with limits on concurrency.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::available_parallelism;

use althing_keyspace::PasswordHash;
use argon2::Argon2;
use argon2::password_hash::{PasswordHasher as _, PasswordVerifier as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tonic::Status;
use zeroize::Zeroizing;

/// Hashes and verifies passwords with Argon2id (19 MiB, two passes).
///
/// Hashing is expensive by design. It runs on a few blocking threads with a bounded queue, so a
/// flood of logins cannot exhaust memory or CPU.
#[derive(Clone)]
pub(super) struct Passwords {
    turns: Arc<Semaphore>,
    places: Arc<Semaphore>,
    crowds: Crowds,
}

/// The pending password checks of each client address.
type Crowds = Arc<Mutex<HashMap<IpAddr, Crowd>>>;

struct Crowd {
    count: usize,
    /// Limits how many checks of this address can enter the shared queue.
    next: Arc<Semaphore>,
}

/// Counts one pending check against its address until dropped.
struct OfCrowd {
    crowds: Crowds,
    address: IpAddr,
    next: Arc<Semaphore>,
}

impl Drop for OfCrowd {
    fn drop(&mut self) {
        let mut crowds = self.crowds.lock().unwrap_or_else(PoisonError::into_inner);
        if let Entry::Occupied(mut crowd) = crowds.entry(self.address) {
            crowd.get_mut().count -= 1;
            if crowd.get().count == 0 {
                crowd.remove();
            }
        }
    }
}

/// Maximum number of queued password checks. The limit is high because all clients log in together
/// after a restart, and etcd clients do not retry a rejected login.
const WAITING_MAX: usize = 1024;

/// Maximum number of pending checks per address, so that one address cannot block all logins.
const WAITING_EACH_MAX: usize = WAITING_MAX / 4;

/// Maximum number of checks per address in the shared queue. A flood from one address delays other
/// clients by at most this many checks.
const NEXT_EACH_MAX: usize = 2;

/// Maps an IPv6 address to its /64 prefix, because one host can use the whole prefix.
fn owner(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// A dummy hash that matches no password. Unknown users are checked against it, so that timing does
/// not reveal which users exist.
const OF_NOBODY: &str = "$argon2id$v=19$m=19456,t=2,p=1$bm9ib2R5IGhhcyB0aGlz\
    $bm9ib2R5IGhhcyB0aGlzIHBhc3N3b3JkIGF0IGFsbCE";

impl Default for Passwords {
    fn default() -> Self {
        // Leave half of the CPUs for other work.
        let processors = available_parallelism().map_or(1, usize::from);
        let turns = (processors / 2).clamp(1, 4);
        Self {
            turns: Arc::new(Semaphore::new(turns)),
            places: Arc::new(Semaphore::new(turns + WAITING_MAX)),
            crowds: Arc::default(),
        }
    }
}

impl Passwords {
    /// Hashes a new password with a random salt.
    ///
    /// # Errors
    /// Fails if the queue is full.
    pub(super) async fn hash(&self, password: Zeroizing<String>) -> Result<PasswordHash, Status> {
        self.in_turn(move || {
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
    pub(super) async fn fits(
        &self,
        password: Zeroizing<String>,
        hash: Option<PasswordHash>,
        address: Option<IpAddr>,
    ) -> Result<bool, Status> {
        let one = address.map(|address| self.one_more(address)).transpose()?;
        let next = match &one {
            Some(one) => Some(Arc::clone(&one.next).acquire_owned().await),
            None => None,
        };
        self.in_turn(move || {
            let _held = (one, next);
            let text = hash.as_ref().map_or(OF_NOBODY, PasswordHash::expose);
            let fits = argon2::PasswordHash::new(text).is_ok_and(|parsed| {
                Argon2::default().verify_password(password.as_bytes(), &parsed).is_ok()
            });
            fits && hash.is_some()
        })
        .await
    }

    fn one_more(&self, address: IpAddr) -> Result<OfCrowd, Status> {
        let mut crowds = self.crowds.lock().unwrap_or_else(PoisonError::into_inner);
        let (address, all) =
            (owner(address), crowds.values().map(|crowd| crowd.count).sum::<usize>());
        let new = || Crowd { count: 0, next: Arc::new(Semaphore::new(NEXT_EACH_MAX)) };
        let crowd = crowds.entry(address).or_insert_with(new);
        if all >= WAITING_MAX || crowd.count >= WAITING_EACH_MAX {
            if crowd.count == 0 {
                crowds.remove(&address);
            }
            return Err(too_many());
        }
        crowd.count += 1;
        let next = Arc::clone(&crowd.next);
        Ok(OfCrowd { crowds: Arc::clone(&self.crowds), address, next })
    }

    /// Waits for a permit and runs `work` on a blocking thread. The permit is held until the work
    /// finishes, even if the client disconnects.
    async fn in_turn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            return Err(too_many());
        };
        let turn = Arc::clone(&self.turns).acquire_owned().await;
        let held: (OwnedSemaphorePermit, _) = (place, turn.expect("it is never closed"));
        let done = spawn_blocking(move || {
            let outcome = work();
            drop(held);
            outcome
        });
        done.await.map_err(|_| Status::unavailable("etcdserver: server stopped"))
    }
}

fn too_many() -> Status {
    Status::resource_exhausted("etcdserver: too many requests")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(text: &str) -> Zeroizing<String> {
        Zeroizing::new(text.to_owned())
    }

    #[tokio::test]
    async fn a_password_fits_what_was_made_of_it_and_nothing_else() {
        let passwords = Passwords::default();
        let hash = passwords.hash(secret("open sesame")).await.expect("nobody waits");
        let again = passwords.hash(secret("open sesame")).await.expect("nobody waits");
        assert_ne!(hash, again, "each has a salt of its own");
        assert!(!hash.expose().contains("sesame"));
        let fits =
            async |text, hash| passwords.fits(secret(text), hash, None).await.expect("few wait");
        assert!(fits("open sesame", Some(hash.clone())).await);
        assert!(!fits("open barley", Some(hash)).await);
        assert!(!fits("", Some(PasswordHash::new("nonsense"))).await);
        assert!(!fits("", None).await);
    }

    #[test]
    fn who_is_not_there_is_checked_with_the_same_effort() {
        let parsed = argon2::PasswordHash::new(OF_NOBODY).expect("it is one");
        let made = Argon2::default().hash_password(b"x").expect("randomness");
        assert_eq!(parsed.params.to_string(), made.params.to_string());
        assert_eq!(parsed.algorithm, made.algorithm);
        assert_eq!(parsed.hash.map(|hash| hash.len()), made.hash.map(|hash| hash.len()));
    }

    #[test]
    fn one_address_leaves_most_of_the_places_to_others() {
        let [one, same, other] = ["2001:db8::1", "2001:db8::ffff:2", "2001:db8:0:1::1"]
            .map(|address| owner(address.parse().expect("an address")));
        assert!(one == same && one != other);
        let passwords = Passwords::default();
        let [here, there] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from);
        let mut crowd: Vec<_> =
            (0..WAITING_EACH_MAX).map(|_| passwords.one_more(here).expect("few wait")).collect();
        assert!(passwords.one_more(here).is_err());
        let other = passwords.one_more(there).expect("it is the first");
        crowd.pop();
        crowd.push(passwords.one_more(here).expect("one has gone"));
        drop((crowd, other));
        assert!(passwords.crowds.lock().expect("no panic").is_empty());
    }

    #[tokio::test]
    async fn only_so_many_wait() {
        let passwords = Passwords::default();
        let all = passwords.places.available_permits();
        let (go, gone) = std::sync::mpsc::channel::<()>();
        let gone = Arc::new(Mutex::new(gone));
        let mut waiting = tokio::task::JoinSet::new();
        for _ in 0..all {
            let (passwords, gone) = (passwords.clone(), Arc::clone(&gone));
            let wait = move || gone.lock().is_ok_and(|gone| gone.recv().is_err());
            waiting.spawn(async move { passwords.in_turn(wait).await.unwrap_or(false) });
        }
        while passwords.places.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        let refused = passwords.in_turn(|| ()).await.expect_err("no place is left");
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        drop(go);
        assert!(waiting.join_all().await.into_iter().all(|done| done));
        passwords.in_turn(|| ()).await.expect("all have gone");
    }
}
