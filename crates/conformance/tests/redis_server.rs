//! What only Redis can do to those who rely on it: settings, memory, clocks and replicas.

use std::process::Command;
use std::time::{Duration, Instant};

use althing::engine::{Durability, Weakness};
use althing::{Althing, Error, ErrorKind, Loss, Token, Write};
use althing_conformance::{Deployment, Proxy, TEST_TIMEOUT, servers};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

/// The shortest lease that is worth trying on a busy machine.
const LEASE: Duration = Duration::from_secs(2);

/// Tries something on a server with these settings, if there is one here.
fn on_redis(settings: &[&str], test: impl AsyncFnOnce(&Deployment)) {
    let Some(deployment) = servers::redis_with(settings) else { return };
    runtime().block_on(async {
        timeout(2 * TEST_TIMEOUT, test(&deployment)).await.expect("it ends in time");
    });
}

fn runtime() -> Runtime {
    Runtime::new().expect("threads")
}

/// What comes of opening a server that may still be starting.
async fn try_open(url: &str) -> Result<Althing, Error> {
    let start = Instant::now();
    loop {
        match Althing::connect(url).await {
            Err(error) if error.is_transient() && start.elapsed() < TEST_TIMEOUT => {
                sleep(Duration::from_millis(20)).await;
            }
            opened => return opened,
        }
    }
}

async fn open(deployment: &Deployment) -> Althing {
    try_open(&deployment.url()).await.expect("it serves")
}

async fn refusal(url: &str) -> Error {
    try_open(url).await.expect_err("it is refused")
}

/// Says something to the server behind Althing's back.
fn command(deployment: &Deployment, words: &[&str]) -> String {
    let address = &deployment.addresses()[0];
    let (host, port) = address.split_once(':').expect("host:port");
    let mut client = Command::new("redis-cli");
    let said = client.args(["-h", host, "-p", port]).args(words).output();
    let said = said.expect("Debian's server comes with its client");
    let answer = String::from_utf8(said.stdout).expect("words");
    assert!(said.status.success() && !answer.contains("ERR"), "{words:?}: {answer}");
    answer.trim_end().to_owned()
}

/// Moves all times that the server knows, which is the same as its clock moving the other way.
fn move_clock_back(deployment: &Deployment, seconds: i64) {
    let script = "
        local function text(number) return string.format('%.0f', number) end
        local last, moved = '{althing}:last', ARGV[1] * 1000000
        redis.call('SET', last, text(redis.call('GET', last) + moved))
        for _, what in ipairs(redis.call('ZRANGE', '{althing}:ends', 0, -1)) do
            local ends = redis.call('ZSCORE', '{althing}:ends', what)
            redis.call('ZADD', '{althing}:ends', text(ends + moved), what)
        end";
    command(deployment, &["EVAL", script, "0", &seconds.to_string()]);
}

/// Holds a lock and dies with it.
fn hold_and_die(url: String, name: &'static str) -> Token {
    let holder = runtime();
    let guard = holder.block_on(async {
        let althing = try_open(&url).await.expect("it serves");
        althing.lock(name).acquire().lease(LEASE).await.expect("it is free")
    });
    drop(holder);
    guard.token()
}

fn words(weaknesses: &[Weakness]) -> Vec<(&str, bool)> {
    weaknesses.iter().map(|weakness| (weakness.word, weakness.is_grave)).collect()
}

#[test]
fn a_server_that_throws_keys_away_is_refused_until_that_is_accepted() {
    let settings = ["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"];
    on_redis(&settings, async |deployment| {
        let refused = refusal(&deployment.url()).await;
        assert_eq!(refused.kind(), ErrorKind::Unsafe);
        assert!(refused.to_string().contains("allkeys-lru"), "{refused}");
        let url = format!("{}?accept=eviction", deployment.url());
        let althing = try_open(&url).await.expect("it is accepted");
        assert_eq!(words(&althing.guarantees().weaknesses), [("eviction", true)]);
    });
}

#[test]
fn what_a_server_keeps_is_found_out() {
    on_redis(&[], async |deployment| {
        let althing = open(deployment).await;
        let guarantees = althing.guarantees();
        assert_eq!(guarantees.durability, Durability::Restart);
        assert_eq!(guarantees.weaknesses, []);
        assert!(guarantees.engine.contains(&deployment.addresses()[0]), "{}", guarantees.engine);
        for (setting, value) in [
            ("no-appendfsync-on-rewrite", "yes"),
            ("appendfsync", "everysec"),
            ("appendonly", "no"),
        ] {
            command(deployment, &["CONFIG", "SET", setting, value]);
            let althing = open(deployment).await;
            assert_eq!(althing.guarantees().durability, Durability::Process);
            assert_eq!(words(&althing.guarantees().weaknesses), [("restart", false)]);
        }
    });
}

#[test]
fn a_replica_is_refused_and_a_primary_tells_of_it() {
    on_redis(&[], async |primary| {
        open(primary).await;
        let address = &primary.addresses()[0];
        let (host, port) = address.split_once(':').expect("host:port");
        let replica = servers::redis_with(&["--replicaof", host, port]).expect("as the first one");
        while !command(primary, &["INFO", "replication"]).contains("connected_slaves:1") {
            sleep(Duration::from_millis(20)).await;
        }
        let refused = refusal(&replica.url()).await;
        assert!(refused.to_string().contains("name the primary"), "{refused}");
        let althing = open(primary).await;
        assert_eq!(words(&althing.guarantees().weaknesses), [("failover", false)]);
        command(&replica, &["CONFIG", "SET", "replica-read-only", "no"]);
        assert_eq!(refusal(&replica.url()).await.kind(), ErrorKind::Unsafe);

        // A failover: the server to which we are connected is the replica now.
        command(&replica, &["REPLICAOF", "NO", "ONE"]);
        command(primary, &["REPLICAOF", "127.0.0.1", "1"]);
        let refused = althing.kv().put("key", "value").await.expect_err("it takes no writes");
        assert!(refused.to_string().contains("is a replica"), "{refused}");
    });
}

/// As where a replica takes over that has not heard of the last release: the lease goes on there,
/// and with it the place that nobody has any more.
#[test]
fn a_release_that_a_failover_has_forgotten_is_made_again() {
    let Some(mut deployment) = servers::redis_with(&[]) else { return };
    runtime().block_on(async {
        let (one, other) = (open(&deployment).await, open(&deployment).await);
        let lease = 4 * LEASE;
        let held = one.lock("held").acquire().lease(lease).await.expect("it is free");
        let guard = one.lock("lock").acquire().lease(lease).await.expect("it is free");
        let keys = command(&deployment, &["--scan"]);
        let copy = |from: &str, to: &str| command(&deployment, &["COPY", from, to, "REPLACE"]);
        for key in keys.lines() {
            copy(key, &format!("before:{key}"));
        }
        guard.release().await.expect("it was held");
        for key in keys.lines() {
            copy(&format!("before:{key}"), key);
        }
        assert!(other.lock("lock").try_acquire().await.expect("an answer").is_none());
        deployment.nodes()[0].kill();
        deployment.nodes()[0].start();
        let next = other.lock("lock").acquire().within(TEST_TIMEOUT).await;
        next.expect("nobody has it").release().await.expect("it was held");
        held.check().expect("its lease was renewed");
    });
}

#[test]
fn a_node_of_a_cluster_is_refused() {
    // Its nodes speak to each other at a port of their own, which must be free as well.
    let Some(other) = servers::redis() else { return };
    let port = other.addresses()[0].rsplit(':').next().expect("host:port").to_owned();
    drop(other);
    on_redis(&["--cluster-enabled", "yes", "--cluster-port", &port], async |deployment| {
        let refused = refusal(&deployment.url()).await;
        assert_eq!(refused.kind(), ErrorKind::Unsupported);
        assert!(refused.to_string().contains("cluster"), "{refused}");
    });
}

#[test]
fn who_is_not_let_in_is_told_why() {
    on_redis(&["--requirepass", "secret"], async |deployment| {
        let address = &deployment.addresses()[0];
        let althing = try_open(&format!("redis://:secret@{address}/1")).await;
        althing.expect("the password is right").kv().put("key", "").await.expect("it is written");
        let users = "\
                     user ann on >pw ~{althing}* resetchannels &{althing}* \
                     +@all -@dangerous +info\n\
                     user ben on >pw ~other* &* +@all\n\
                     user eve on >pw ~* resetchannels +@all\n\
                     user max on >pw ~* &* +@all -set";
        for user in users.lines() {
            let words: Vec<&str> = user.split_whitespace().skip(1).collect();
            let mut all = vec!["-a", "secret", "--no-auth-warning", "ACL", "SETUSER"];
            all.extend(words);
            command(deployment, &all);
        }
        let ann = try_open(&format!("redis://ann:pw@{address}")).await.expect("she may");
        let guard = ann.lock("lock").acquire().await.expect("it is free");
        guard.release().await.expect("it was held");
        for (who, kind, named) in [
            ("", ErrorKind::Denied, "wants a password"),
            (":wrong@", ErrorKind::Denied, "does not accept"),
            ("ben:pw@", ErrorKind::Denied, "ACL SETUSER"),
            ("eve:pw@", ErrorKind::Denied, "ACL SETUSER"),
            ("max:pw@", ErrorKind::Denied, "ACL SETUSER"),
        ] {
            let refused = refusal(&format!("redis://{who}{address}")).await;
            assert_eq!(refused.kind(), kind, "{who}: {refused}");
            assert!(refused.to_string().contains(named), "{who}: {refused}");
        }
        let refused = refusal(&format!("redis://:secret@{address}/99")).await;
        assert_eq!(refused.kind(), ErrorKind::Input);
        assert!(refused.to_string().contains("database"), "{refused}");
    });
}

#[test]
fn what_is_held_survives_a_full_memory() {
    on_redis(&[], async |deployment| {
        let (one, other) = (open(deployment).await, open(deployment).await);
        let guard = one.lock("held").acquire().lease(LEASE).await.expect("it is free");
        command(deployment, &["CONFIG", "SET", "maxmemory", "1"]);
        let refused = other.kv().put("key", "value").await.expect_err("there is no room");
        assert_eq!(refused.kind(), ErrorKind::Server);
        assert!(refused.to_string().contains("no memory left"), "{refused}");
        assert_eq!(open(deployment).await.lines().await.expect("a list").len(), 1);
        sleep(2 * LEASE).await;
        guard.release().await.expect("it was held all the time");
    });
}

#[test]
fn a_clock_that_goes_back_keeps_no_dead_holder_alive() {
    on_redis(&[], async |deployment| {
        let url = deployment.url();
        // Where no other runtime is around that could give the lock back.
        let dead = std::thread::spawn(|| hold_and_die(url, "lock")).join();
        move_clock_back(deployment, 3600);
        let althing = open(deployment).await;
        let wish = althing.lock("lock").acquire().within(TEST_TIMEOUT);
        let guard = wish.await.expect("an hour is not waited for");
        assert!(guard.token() > dead.expect("no panic"));
        guard.release().await.expect("it was held");
    });
}

#[test]
fn a_holder_learns_that_the_clock_has_jumped_ahead() {
    on_redis(&[], async |deployment| {
        let (one, other) = (open(deployment).await, open(deployment).await);
        let guard = one.lock("lock").acquire().await.expect("it is free");
        move_clock_back(deployment, -3600);
        let next = other.lock("lock").acquire().await.expect("its lease has ended");
        assert!(next.token() > guard.token());
        let loss = timeout(TEST_TIMEOUT, guard.lost()).await.expect("it learns of it");
        assert!(matches!(loss, Loss::LeaseEnded | Loss::Removed), "{loss:?}");
        next.check().expect("this one holds it");
    });
}

#[test]
fn tokens_grow_though_the_server_forgets_everything() {
    on_redis(&[], async |deployment| {
        let (one, other) = (open(deployment).await, open(deployment).await);
        let guard = one.lock("lock").acquire().lease(LEASE).await.expect("it is free");
        let revision = one.kv().put("key", "").await.expect("it is written");
        command(deployment, &["FLUSHALL"]);
        command(deployment, &["SCRIPT", "FLUSH"]);
        let next =
            other.lock("lock").acquire().within(TEST_TIMEOUT).await.expect("it is free again");
        assert!(next.token() > guard.token());
        assert!(other.kv().put("key", "").await.expect("it is written") > revision);
        timeout(TEST_TIMEOUT, guard.lost()).await.expect("the first holder learns of it");
    });
}

/// It asks again when something has changed, and then waits for the next time.
#[test]
fn who_looks_on_leaves_the_server_in_peace() {
    on_redis(&[], async |deployment| {
        let althing = open(deployment).await;
        let group = althing.group("workers");
        let membership = group.join("one").await.expect("anybody can join");
        let mut watch = group.watch().expect("a good name");
        let (told, mut news) = tokio::sync::mpsc::unbounded_channel();
        let watching = tokio::spawn(async move {
            loop {
                let members = watch.next().await.expect("it serves");
                let _ = told.send(members[0].payload.clone());
            }
        });
        for word in ["two", "three"] {
            membership.proclaim(word).await.expect("it is a member");
            while news.recv().await.expect("it looks on") != word.as_bytes() {}
        }
        let asked = || -> u64 {
            let stats = command(deployment, &["INFO", "stats"]);
            let count =
                stats.lines().find_map(|line| line.strip_prefix("total_commands_processed:"));
            count.expect("every version counts them").trim().parse().expect("a number")
        };
        let mut quiet = 0;
        while quiet < 5 {
            let before = asked();
            sleep(Duration::from_millis(100)).await;
            // One of them asked for this number.
            quiet = if asked() - before <= 2 { quiet + 1 } else { 0 };
        }
        watching.abort();
    });
}

/// A thousand names that were used once must not fill a server for ever.
#[test]
fn nothing_is_left_behind() {
    on_redis(&[], async |deployment| {
        let althing = try_open(&format!("{}?prefix=shop", deployment.url())).await;
        let althing = althing.expect("it serves");
        for number in 0..3 {
            let lock = althing.rw_lock(&format!("lock-{number}"));
            let guard = lock.write().await.expect("it is free");
            let reader = tokio::spawn(async move { lock.read().await });
            let key = format!("key-{number}");
            althing.kv().write(Write::put(&key, "").for_only(LEASE)).await.expect("an answer");
            althing.kv().delete(&key).await.expect("it is there");
            guard.release().await.expect("it was held");
            let reader = reader.await.expect("no panic").expect("its turn comes");
            reader.release().await.expect("it was held");
        }
        let keys = command(deployment, &["KEYS", "*"]);
        assert!(keys.lines().all(|key| key.starts_with("{shop}:")), "{keys}");
        althing.close().await;
        assert_eq!(command(deployment, &["KEYS", "*"]), "{shop}:last");
    });
}

#[test]
fn applications_with_prefixes_of_their_own_never_meet() {
    on_redis(&[], async |deployment| {
        let url = |prefix: &str| format!("{}?prefix={prefix}", deployment.url());
        let one = try_open(&url("one")).await.expect("it serves");
        let other = try_open(&url("other")).await.expect("it serves");
        let _guard = one.lock("lock").acquire().await.expect("it is free");
        let guard = other.lock("lock").try_acquire().await.expect("an answer");
        assert!(guard.is_some());
        let refused = refusal(&url("a%7Bb")).await;
        assert_eq!(refused.kind(), ErrorKind::Input);
    });
}

/// The way is there, but not for the connection that a client has: a router has forgotten it.
#[test]
fn a_connection_that_hangs_loses_no_lock() {
    on_redis(&[], async |deployment| {
        let near = open(deployment).await;
        let proxy = Proxy::open(&deployment.addresses()[0]).await;
        let far = try_open(&deployment.url_through(&[proxy.address().to_string()])).await;
        let far = far.expect("it serves");
        let (held, wanted) = (far.lock("held"), far.lock("wanted"));
        let lease = Duration::from_secs(10);
        let guard = held.acquire().lease(lease).await.expect("it is free");
        let other = near.lock("wanted").acquire().await.expect("it is free");
        let waiting = tokio::spawn(async move { wanted.acquire().lease(lease).await });
        while near.places(althing::engine::Kind::Lock, "wanted").await.expect("places").len() < 2 {
            sleep(Duration::from_millis(10)).await;
        }
        proxy.strand();
        sleep(lease + LEASE).await;
        guard.check().expect("it was renewed by another way");
        other.release().await.expect("it was held");
        let next = timeout(TEST_TIMEOUT, waiting).await.expect("it is told by another way");
        next.expect("no panic").expect("its turn comes").release().await.expect("it was held");
        guard.release().await.expect("it was held");
    });
}

#[test]
fn a_release_whose_answer_is_lost_is_a_release() {
    on_redis(&[], async |deployment| {
        let near = open(deployment).await;
        let proxy = Proxy::open(&deployment.addresses()[0]).await;
        let far = try_open(&deployment.url_through(&[proxy.address().to_string()])).await;
        let guard = far.expect("it serves").lock("lock").acquire().await.expect("it is free");
        proxy.mute();
        let releasing = tokio::spawn(guard.release());
        let next =
            near.lock("lock").acquire().within(TEST_TIMEOUT).await.expect("it is given back");
        proxy.cut();
        proxy.mend();
        let released =
            timeout(TEST_TIMEOUT, releasing).await.expect("it gets an answer in the end");
        released.expect("no panic").expect("it was held until then");
        next.release().await.expect("it was held");
    });
}

/// Others have stopped to renew once their connection was a new one.
#[test]
fn leases_are_renewed_through_new_connections() {
    on_redis(&[], async |deployment| {
        let althing = open(deployment).await;
        let guard = althing.lock("lock").acquire().lease(LEASE).await.expect("it is free");
        let start = Instant::now();
        while start.elapsed() < 3 * LEASE {
            command(deployment, &["CLIENT", "KILL", "TYPE", "normal"]);
            command(deployment, &["CLIENT", "KILL", "TYPE", "pubsub"]);
            sleep(LEASE / 2).await;
        }
        guard.release().await.expect("it was held all the time");
    });
}

#[test]
fn a_secret_way_leads_to_the_same() {
    let Some(deployment) = servers::redis_with_tls() else { return };
    runtime().block_on(async {
        let althing = open(&deployment).await;
        let guard = althing.lock("lock").acquire().await.expect("it is free");
        guard.release().await.expect("it was held");
        let url = deployment.url();
        let (without, _) = url.split_once('?').expect("it names the certificate");
        let refused = Althing::connect(without).await.expect_err("nobody knows this server");
        assert!(refused.to_string().contains("certificate"), "{refused}");
        let plain = without.replace("rediss:", "redis:");
        assert!(Althing::connect(&plain).await.is_err());
    });
}

#[test]
fn responses_are_not_bound_by_the_output_limit_of_subscribers() {
    on_redis(&[], async |deployment| {
        let kv = open(deployment).await.kv();
        command(deployment, &["CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0"]);
        for number in 0..8 {
            kv.put(&format!("key{number}"), vec![0; 500_000]).await.expect("it is written");
        }
        assert_eq!(kv.list("key").await.expect("the whole response").len(), 8);
    });
}
