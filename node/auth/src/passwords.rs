//! Hashes and verifies the passwords of internal users.
//!
//! A PBKDF2 hash takes tens of milliseconds of a core, so it is computed on a few threads, for which callers wait in
//! turn. The outcome of a check is remembered. A fleet that shares a user, or an HTTP client that sends its password
//! with each request, therefore costs one hash.
//!
//! Releases 0.9 and 0.10 used fewer rounds than RabbitMQ under the same algorithm's name, and a hash does not show its
//! rounds. So a check tries both numbers, and a user's record says which one is known to fit.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use warren_env::time::Instant;
use warren_env::{blocking, random};
use warren_metastore::records::{HashingAlgorithm, User};

use crate::cache::{Cache, Key};
use crate::deadline::Pause;
use crate::turns::Turns;

const PBKDF2: HashingAlgorithm = HashingAlgorithm::PBKDF2_SHA256;
const SALT_BYTES: usize = 16;
const KEY_BYTES: usize = 32;

/// How long an outcome is remembered. It cannot become wrong, since a new password has a new stored hash.
const OUTCOME_TTL: Duration = Duration::from_secs(24 * 3600);
/// Room for 131,072 right passwords, and for 8,192 wrong ones.
const RIGHT_BYTES: usize = 16 << 20;
const WRONG_BYTES: usize = 1 << 20;
/// The line in which new passwords wait, so that they do not wait behind a crowd of logins.
const NEW_PASSWORDS: &str = "new passwords";

/// The rounds of PBKDF2 in RabbitMQ.
pub const PBKDF2_ROUNDS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();
/// The rounds of releases 0.9 and 0.10.
const FORMER_ROUNDS: NonZeroU32 = NonZeroU32::new(210_000).unwrap();

/// The rounds of a new PBKDF2 hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rounds {
    /// [`PBKDF2_ROUNDS`], which the user's record then names.
    Current,
    /// The only number that a node of 0.10 verifies.
    Former,
}

/// A password as a user's record stores it.
#[derive(Clone)]
pub struct PasswordHash {
    /// How it was made.
    pub algorithm: HashingAlgorithm,
    /// The salt, and then the hash.
    pub bytes: Vec<u8>,
    /// See [`User::password_rounds`].
    pub rounds: Option<NonZeroU32>,
}

impl PasswordHash {
    /// The user's password.
    pub fn of(user: &User) -> Self {
        PasswordHash {
            algorithm: user.hashing_algorithm,
            bytes: user.password_hash.clone(),
            rounds: user.password_rounds,
        }
    }

    /// Hashes a password with a random salt. PBKDF2 blocks the thread, so a node calls [`Passwords::hash`].
    pub fn compute(algorithm: HashingAlgorithm, password: &[u8]) -> Self {
        if algorithm == PBKDF2 {
            return PasswordHash::derive(&random_salt(), Rounds::Current, password);
        }
        let mut user = User::default();
        user.set_password_with(algorithm, password, (random::id() as u32).to_le_bytes());
        PasswordHash::of(&user)
    }

    fn derive(salt: &[u8], rounds: Rounds, password: &[u8]) -> Self {
        let recorded = (rounds == Rounds::Current).then_some(PBKDF2_ROUNDS);
        let mut key = [0; KEY_BYTES];
        pbkdf2::derive(PBKDF2_HMAC_SHA256, recorded.unwrap_or(FORMER_ROUNDS), salt, password, &mut key);
        PasswordHash { algorithm: PBKDF2, bytes: [salt, &key[..]].concat(), rounds: recorded }
    }

    /// Whether it is the hash of `password`. PBKDF2 blocks the thread, so a node calls [`Passwords::verify`].
    pub fn is_of(&self, password: &[u8]) -> bool {
        if self.algorithm != PBKDF2 {
            let mut user = User::default();
            self.give_to(&mut user);
            return user.verify(password);
        }

        // Try both numbers even if one is recorded. A wrong password then takes equally long for all users, so its
        // timing does not tell the users with older hashes from names that do not exist.
        let order = if self.rounds.is_some() { [PBKDF2_ROUNDS, FORMER_ROUNDS] } else { [FORMER_ROUNDS, PBKDF2_ROUNDS] };
        self.bytes.split_at_checked(SALT_BYTES).is_some_and(|(salt, key)| {
            let fits = |rounds| pbkdf2::verify(PBKDF2_HMAC_SHA256, rounds, salt, password, key).is_ok();
            key.len() == KEY_BYTES && order.into_iter().any(fits)
        })
    }

    /// Makes it the user's password.
    pub fn give_to(&self, user: &mut User) {
        user.hashing_algorithm = self.algorithm;
        user.password_hash.clone_from(&self.bytes);
        user.password_rounds = self.rounds;
    }
}

fn random_salt() -> Vec<u8> {
    [random::id(), random::id()].map(u64::to_le_bytes).concat()
}

/// What a new password is hashed for, which decides the threads that it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Batch {
    /// One user. The password takes turns with the logins.
    Single,
    /// An import. Its passwords use all cores, and take no turn from the logins.
    Import,
}

/// The hashing of a node.
pub struct Passwords {
    /// For logins and single new passwords.
    turns: Arc<Turns>,
    import_turns: Arc<Turns>,
    /// Nobody waits for a rehash, so one thread does them all.
    rehash_turn: Arc<Turns>,
    outcomes: Arc<Mutex<Outcomes>>,
    /// A lock for each user whose password is being checked. Only its holder waits for a turn, so one user's clients
    /// take one place in line, and those behind the holder find its outcome.
    checking: Mutex<HashMap<Arc<str>, Arc<tokio::sync::Mutex<()>>>>,
}

impl Default for Passwords {
    /// Leaves half of the cores to the connections that are open.
    fn default() -> Self {
        Passwords::with_threads((blocking::cores() / 2).max(1))
    }
}

impl Passwords {
    fn with_threads(threads: usize) -> Self {
        let outcomes =
            Outcomes { right: Cache::new(OUTCOME_TTL, RIGHT_BYTES), wrong: Cache::new(OUTCOME_TTL, WRONG_BYTES) };
        // Every hash ends, so nobody has a reason to give up.
        let turns = |count| Arc::new(Turns::new(count, Duration::MAX));
        Passwords {
            turns: turns(threads),
            import_turns: turns(blocking::cores()),
            rehash_turn: turns(1),
            outcomes: Arc::new(Mutex::new(outcomes)),
            checking: Mutex::default(),
        }
    }

    /// Hashes a new password with a random salt. Only PBKDF2 waits.
    pub async fn hash(
        &self,
        algorithm: HashingAlgorithm,
        rounds: Rounds,
        password: &[u8],
        batch: Batch,
    ) -> PasswordHash {
        if algorithm != PBKDF2 {
            return PasswordHash::compute(algorithm, password);
        }
        let turns = match batch {
            Batch::Single => &self.turns,
            Batch::Import => &self.import_turns,
        };
        self.derive(turns, random_salt(), rounds, password).await
    }

    /// Hashes a user's verified PBKDF2 password again, with the current rounds. The salt stays, so all nodes get the same
    /// result, and a hash that already has these rounds does not change.
    pub async fn rehash(&self, user: &User, password: &[u8]) -> PasswordHash {
        let salt = user.password_hash.iter().take(SALT_BYTES).copied().collect();
        self.derive(&self.rehash_turn, salt, Rounds::Current, password).await
    }

    /// Also remembers that the password fits, which spares this node a hash at the next login.
    async fn derive(&self, turns: &Arc<Turns>, salt: Vec<u8>, rounds: Rounds, password: &[u8]) -> PasswordHash {
        let owned = password.to_vec();
        let hash = in_turn(turns, NEW_PASSWORDS, move || PasswordHash::derive(&salt, rounds, &owned)).await;
        self.outcomes.lock().insert(outcome_key(&hash.bytes, password), true);
        hash
    }

    /// A user whom no password opens, and whose check costs as much as a real one. Each name has a hash of its own, so
    /// that the remembered outcome for one name does not answer for another.
    pub fn decoy(name: &str) -> User {
        let password_hash = [&[0; SALT_BYTES][..], &Sha256::digest(name.as_bytes())[..]].concat();
        User { name: name.into(), password_hash, hashing_algorithm: PBKDF2, ..User::default() }
    }

    /// Whether this is the user's password. Only PBKDF2 waits, in the line that `line` names. The lines alternate.
    pub async fn verify(&self, user: &User, password: &[u8], line: impl FnOnce() -> String) -> bool {
        if user.hashing_algorithm != PBKDF2 {
            return user.verify(password);
        }
        if password.is_empty() || user.password_hash.len() != SALT_BYTES + KEY_BYTES {
            return false;
        }

        let key = outcome_key(&user.password_hash, password);
        if let Some(is_right) = self.outcome(&key) {
            return is_right;
        }

        let _pause = Pause::begin();
        let place = Place::take(self, &user.name);
        let _first = place.lock.lock().await;
        if let Some(is_right) = self.outcome(&key) {
            return is_right;
        }

        let stored = PasswordHash::of(user);
        let password = password.to_vec();
        let outcomes = Arc::clone(&self.outcomes);
        // The thread stores the outcome, so that a client which gave up meanwhile finds it at its next attempt.
        let check = move || {
            let is_right = stored.is_of(&password);
            outcomes.lock().insert(key, is_right);
            is_right
        };
        let line = line();
        in_turn(&self.turns, &line, check).await
    }

    fn outcome(&self, key: &Key) -> Option<bool> {
        self.outcomes.lock().get(key)
    }
}

async fn in_turn<T: Send + 'static>(turns: &Arc<Turns>, line: &str, work: impl FnOnce() -> T + Send + 'static) -> T {
    match turns.run(line, move || Ok(work())).await {
        Ok(outcome) => outcome,
        // Only a runtime that is shutting down drops the work, and it drops the caller next.
        Err(_) => std::future::pending().await,
    }
}

/// The outcomes of earlier checks. Wrong passwords have their own room, so that guessing evicts no right one.
struct Outcomes {
    right: Cache,
    wrong: Cache,
}

impl Outcomes {
    fn get(&mut self, key: &Key) -> Option<bool> {
        let now = Instant::now();
        if self.right.get(key, now).is_some() { Some(true) } else { self.wrong.get(key, now).map(|_| false) }
    }

    fn insert(&mut self, key: Key, is_right: bool) {
        let cache = if is_right { &mut self.right } else { &mut self.wrong };
        cache.insert(key, "", Instant::now());
    }
}

/// A digest, so that no password is kept. The stored hash has a fixed length, and salts it.
fn outcome_key(stored: &[u8], password: &[u8]) -> Key {
    Sha256::new().chain_update(stored).chain_update(password).finalize().into()
}

/// A share in a user's entry of [`Passwords::checking`]. The last one removes the entry.
struct Place<'a> {
    passwords: &'a Passwords,
    user: &'a str,
    lock: Arc<tokio::sync::Mutex<()>>,
}

impl<'a> Place<'a> {
    fn take(passwords: &'a Passwords, user: &'a Arc<str>) -> Self {
        let lock = Arc::clone(passwords.checking.lock().entry(Arc::clone(user)).or_default());
        Place { passwords, user, lock }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        // Give the share up under the map's lock. Otherwise the last two could each leave the entry to the other.
        let mut checking = self.passwords.checking.lock();
        drop(std::mem::take(&mut self.lock));
        if checking.get(self.user).is_some_and(|lock| Arc::strong_count(lock) == 1) {
            checking.remove(self.user);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use tokio::task::JoinSet;

    use super::*;

    /// `open sesame`, as Python's `hashlib.pbkdf2_hmac` hashes it with the salt 0, 1, ... 15 and 210,000 rounds.
    const SESAME: &str = "AAECAwQFBgcICQoLDA0OD9tlk60AltVr/nyfmP16q0T559IRci24sZ3Wa38gKhFo";
    /// The same with 600,000 rounds.
    const SESAME_OF_RABBITMQ: &str = "AAECAwQFBgcICQoLDA0ODwT3ZmL1k+yh3bf9wg+nZkN3H2ovUxkLVAnK3VoGs1a9";

    fn user(name: &str) -> User {
        let password_hash = BASE64_STANDARD.decode(SESAME).unwrap();
        User { name: name.into(), password_hash, hashing_algorithm: PBKDF2, ..User::default() }
    }

    #[tokio::test]
    async fn the_clients_of_one_user_cost_one_hash_for_each_password() {
        let passwords = Arc::new(Passwords::with_threads(2));
        let hashes = Arc::new(AtomicUsize::new(0));
        let mut logins = JoinSet::new();
        for password in ["open sesame", "open barley"].repeat(100) {
            let passwords = Arc::clone(&passwords);
            let hashes = Arc::clone(&hashes);
            logins.spawn(async move {
                let line = || hashes.fetch_add(1, Ordering::Relaxed).to_string();
                let is_right = passwords.verify(&user("fleet"), password.as_bytes(), line).await;
                assert_eq!(is_right, password == "open sesame");
            });
        }

        logins.join_all().await;
        assert_eq!(hashes.load(Ordering::Relaxed), 2);
        assert!(passwords.checking.lock().is_empty());
    }

    #[tokio::test]
    async fn a_known_password_needs_no_turn_and_ends_with_its_hash() {
        let passwords = Passwords::with_threads(1);
        let mut user = user("poller");
        assert!(passwords.verify(&user, b"open sesame", String::new).await);

        let only_turn = passwords.turns.take("").await.unwrap();
        assert!(passwords.verify(&user, b"open sesame", String::new).await);
        drop(only_turn);

        passwords.hash(PBKDF2, Rounds::Former, b"new", Batch::Single).await.give_to(&mut user);
        assert!(!passwords.verify(&user, b"open sesame", String::new).await);
        assert!(passwords.verify(&user, b"new", String::new).await);
    }

    #[tokio::test]
    async fn a_hash_of_rabbitmq_needs_no_recorded_rounds() {
        let imported = User { password_hash: BASE64_STANDARD.decode(SESAME_OF_RABBITMQ).unwrap(), ..user("shop") };
        assert!(Passwords::with_threads(1).verify(&imported, b"open sesame", String::new).await);
    }

    #[tokio::test]
    async fn rehashes_and_imports_take_no_turn_from_logins_and_spare_the_next_login_its_hash() {
        let passwords = Passwords::with_threads(1);
        let _only_turn = passwords.turns.take("").await.unwrap();
        let old = user("shop");

        let mut new = old.clone();
        passwords.rehash(&old, b"open sesame").await.give_to(&mut new);
        assert_eq!(BASE64_STANDARD.encode(&new.password_hash), SESAME_OF_RABBITMQ);
        assert_eq!(new.password_rounds, Some(PBKDF2_ROUNDS));
        assert!(new.is_rehash_of(&old));
        assert!(passwords.verify(&new, b"open sesame", String::new).await);

        passwords.hash(PBKDF2, Rounds::Current, b"new", Batch::Import).await.give_to(&mut new);
        assert!(!new.is_rehash_of(&old));
        assert!(passwords.verify(&new, b"new", String::new).await);
    }

    #[tokio::test]
    async fn a_hash_for_the_previous_release_has_its_rounds_and_records_none() {
        let hash = Passwords::with_threads(1).hash(PBKDF2, Rounds::Former, b"new", Batch::Single).await;
        let (salt, key) = hash.bytes.split_at(SALT_BYTES);
        pbkdf2::verify(PBKDF2_HMAC_SHA256, NonZeroU32::new(210_000).unwrap(), salt, b"new", key).unwrap();
        assert_eq!(hash.rounds, None);
    }
}
