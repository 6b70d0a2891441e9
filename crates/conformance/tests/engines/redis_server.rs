//! Redis-specific failure modes: settings, memory limits, clocks and replicas.

use std::time::{Duration, Instant};

use althing::engine::{Durability, Weakness};
use althing::kv::Write;
use althing::{Althing, Error, ErrorKind, Loss, Token};
use althing_conformance::{Deployment, Proxy, TEST_TIMEOUT, servers};
use althing_testbed::clean_command;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

/// The shortest lease that is reliable on a busy machine.
const LEASE: Duration = Duration::from_secs(2);

/// Runs `test` on a server with these settings.
fn on_redis(settings: &[&str], test: impl AsyncFnOnce(&Deployment)) {
    let deployment = servers::redis_with(settings).expect("it is installed");
    runtime().block_on(async {
        timeout(2 * TEST_TIMEOUT, test(&deployment)).await.expect("the test finishes in time");
    });
}

fn runtime() -> Runtime {
    Runtime::new().expect("threads")
}

/// Connects, and retries transient errors while the server starts.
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
    try_open(&deployment.url()).await.expect("the server is ready")
}

async fn refusal(url: &str) -> Error {
    try_open(url).await.expect_err("it is refused")
}

/// Runs a command with redis-cli, bypassing the engine.
fn command(deployment: &Deployment, words: &[&str]) -> String {
    let address = &deployment.addresses()[0];
    let (host, port) = address.split_once(':').expect("host:port");
    let mut client = clean_command("redis-cli");
    let output = client.args(["-h", host, "-p", port]).args(words).output();
    let output = output.expect("redis-cli is installed with the server");
    let response = String::from_utf8(output.stdout).expect("words");
    assert!(output.status.success() && !response.contains("ERR"), "{words:?}: {response}");
    response.trim_end().to_owned()
}

/// Shifts all stored times, which is equivalent to moving the clock the other way.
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

/// Acquires a lock, then simulates a crash by dropping the runtime.
fn hold_and_crash(url: String, name: &'static str) -> Token {
    let holder = runtime();
    let guard = holder.block_on(async {
        let althing = try_open(&url).await.expect("the server is ready");
        althing.lock(name).acquire().lease(LEASE).await.expect("the lock is free")
    });
    drop(holder);
    guard.token()
}

fn words(weaknesses: &[Weakness]) -> Vec<(&str, bool)> {
    weaknesses.iter().map(|weakness| (weakness.word, weakness.is_grave)).collect()
}

#[test]
#[ignore = "needs redis"]
fn an_evicting_server_is_rejected_unless_accepted() {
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
#[ignore = "needs redis"]
fn the_durability_of_a_server_is_detected() {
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
#[ignore = "needs redis"]
fn a_replica_is_refused_and_weakens_its_primary() {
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

        // Simulate a failover: the connected server becomes the replica.
        command(&replica, &["REPLICAOF", "NO", "ONE"]);
        command(primary, &["REPLICAOF", "127.0.0.1", "1"]);
        let refused = althing.kv().put("key", "value").await.expect_err("it takes no writes");
        assert!(refused.to_string().contains("is a replica"), "{refused}");
    });
}

/// Simulates a failover to a replica that missed the last release. The lease is still live there,
/// and so is the released queue member.
#[test]
#[ignore = "needs redis"]
fn a_release_lost_in_a_failover_is_repeated() {
    let mut deployment = servers::redis_with(&[]).expect("it is installed");
    runtime().block_on(async {
        let one = open(&deployment).await;
        let other = open(&deployment).await;
        let lease = 4 * LEASE;
        let held = one.lock("held").acquire().lease(lease).await.expect("the lock is free");
        let guard = one.lock("lock").acquire().lease(lease).await.expect("the lock is free");
        let keys = command(&deployment, &["--scan"]);
        let copy = |from: &str, to: &str| command(&deployment, &["COPY", from, to, "REPLACE"]);
        for key in keys.lines() {
            copy(key, &format!("before:{key}"));
        }
        guard.release().await.expect("the release succeeds");
        for key in keys.lines() {
            copy(&format!("before:{key}"), key);
        }
        assert!(other.lock("lock").try_acquire().await.expect("a response").is_none());
        deployment.nodes()[0].kill();
        deployment.nodes()[0].start();
        let next = other.lock("lock").acquire().wait(TEST_TIMEOUT).await;
        next.expect("the lock is free").release().await.expect("the release succeeds");
        held.check().expect("its lease was renewed");
    });
}

#[test]
#[ignore = "needs redis"]
fn authentication_and_acl_errors_name_their_cause() {
    on_redis(&["--requirepass", "secret"], async |deployment| {
        let address = &deployment.addresses()[0];
        let althing = try_open(&format!("redis://:secret@{address}/1")).await;
        althing
            .expect("the password is right")
            .kv()
            .put("key", "")
            .await
            .expect("the write succeeds");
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
        let ann =
            try_open(&format!("redis://ann:pw@{address}")).await.expect("the user is allowed");
        let guard = ann.lock("lock").acquire().await.expect("the lock is free");
        guard.release().await.expect("the release succeeds");
        for (who, kind, named) in [
            ("", ErrorKind::Denied, "requires authentication"),
            (":wrong@", ErrorKind::Denied, "rejected the user name or password"),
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
#[ignore = "needs redis"]
fn held_locks_survive_maxmemory() {
    on_redis(&[], async |deployment| {
        let one = open(deployment).await;
        let other = open(deployment).await;
        let guard = one.lock("held").acquire().lease(LEASE).await.expect("the lock is free");
        command(deployment, &["CONFIG", "SET", "maxmemory", "1"]);
        let refused = other.kv().put("key", "value").await.expect_err("there is no room");
        assert_eq!(refused.kind(), ErrorKind::Server);
        assert!(refused.to_string().contains("no memory left"), "{refused}");
        assert_eq!(open(deployment).await.list_resources().await.expect("a list").len(), 1);
        sleep(2 * LEASE).await;
        guard.release().await.expect("the lock was never lost");
    });
}

#[test]
#[ignore = "needs redis"]
fn a_waiter_outlasts_missing_replicas_and_a_failed_save() {
    on_redis(&["--save", "3600 1"], async |deployment| {
        let althing = open(deployment).await;
        let lock = althing.lock("lock");
        let outlasts = async |mend: &[&str]| {
            althing_conformance::eventually("writes fail", async || {
                althing.kv().put("key", "").await.is_err()
            })
            .await;
            let mut waiter = lock.acquire().lease(LEASE).into_future();
            timeout(2 * LEASE, &mut waiter).await.expect_err("it waits");
            command(deployment, mend);
            waiter.await.expect("it has waited").release().await.expect("it is held");
        };
        command(deployment, &["CONFIG", "SET", "min-replicas-to-write", "1"]);
        outlasts(&["CONFIG", "SET", "min-replicas-to-write", "0"]).await;
        let setting = command(deployment, &["CONFIG", "GET", "dir"]);
        let folder = setting.lines().last().expect("it has a folder");
        std::fs::create_dir_all(format!("{folder}/dump.rdb/obstacle")).expect("a new folder");
        command(deployment, &["BGSAVE"]);
        outlasts(&["CONFIG", "SET", "save", ""]).await;
    });
}

#[test]
#[ignore = "needs redis"]
fn a_new_consumer_drains_a_queue_above_maxmemory() {
    on_redis(&[], async |deployment| {
        open(deployment).await.queue("mail").send("a").await.expect("it is stored");
        command(deployment, &["CONFIG", "SET", "maxmemory", "1"]);
        let queue = open(deployment).await.queue("mail");
        assert!(queue.send("b").await.expect_err("there is no room").is_full());
        let consumer = queue.consumer().lease(LEASE).start().await.expect("the group exists");
        let delivery = consumer.receive().await.expect("a message");
        timeout(2 * LEASE, delivery.lost()).await.expect_err("its lease is renewed");
        delivery.done().await.expect("it is finished");
    });
}

#[test]
#[ignore = "needs redis, soak"]
fn the_large_output_of_a_task_waits_for_room() {
    on_redis(&[], async |deployment| {
        let job = open(deployment).await.jobs::<u8, u8>("job");
        job.submit(futures_util::stream::iter([1])).await.expect("it is stored");
        command(deployment, &["CONFIG", "SET", "maxmemory", "1"]);
        let mut storing = std::pin::pin!(job.attach(&[0; 5000][..], 5000));
        // That is longer than any other error of a server is retried.
        timeout(Duration::from_secs(35), &mut storing).await.expect_err("it waits");
        command(deployment, &["CONFIG", "SET", "maxmemory", "0"]);
        storing.await.expect("there is room");
    });
}

#[test]
#[ignore = "needs redis"]
fn everything_but_new_data_works_above_maxmemory() {
    on_redis(&[], async |deployment| {
        let althing = open(deployment).await;
        let queue = althing.queue("mail");
        let job = althing.jobs::<u8, u8>("job");
        queue.send("a").await.expect("it is stored");
        job.submit(futures_util::stream::iter([1])).await.expect("it is stored");
        althing.kv().put("key", "").await.expect("it is stored");
        command(deployment, &["CONFIG", "SET", "maxmemory", "1"]);
        queue.pause().await.expect("it pauses");
        queue.resume().await.expect("it resumes");
        let consumer = queue.consumer().start().await.expect("it starts");
        consumer.receive().await.expect("a message").reject("no").await.expect("it is dead");
        assert_eq!(queue.replay().await.expect("it is replayed"), 1);
        althing.queue("other").consumer().start().await.expect("it creates its group");
        let member = althing.group("workers").join("").await.expect("it joins");
        member.set_payload("busy").await.expect("it is stored");
        althing.kv().delete("key").await.expect("it is deleted");
        job.delete().await.expect("it is deleted");
        assert!(queue.send("b").await.expect_err("there is no room").is_full());
    });
}

#[test]
#[ignore = "needs redis"]
fn a_clock_that_goes_back_keeps_no_dead_holder_alive() {
    on_redis(&[], async |deployment| {
        let url = deployment.url();
        // Use a plain thread, so that no other runtime can release the lock.
        let dead = std::thread::spawn(|| hold_and_crash(url, "lock")).join();
        move_clock_back(deployment, 3600);
        let althing = open(deployment).await;
        let acquire = althing.lock("lock").acquire().wait(TEST_TIMEOUT);
        let guard = acquire.await.expect("the lease does not last another hour");
        assert!(guard.token() > dead.expect("no panic"));
        guard.release().await.expect("the release succeeds");
    });
}

#[test]
#[ignore = "needs redis"]
fn a_holder_learns_that_the_clock_has_jumped_ahead() {
    on_redis(&[], async |deployment| {
        let one = open(deployment).await;
        let other = open(deployment).await;
        let guard = one.lock("lock").acquire().await.expect("the lock is free");
        move_clock_back(deployment, -3600);
        let next = other.lock("lock").acquire().await.expect("the lease has expired");
        assert!(next.token() > guard.token());
        let loss = timeout(TEST_TIMEOUT, guard.lost()).await.expect("the holder notices the loss");
        assert!(matches!(loss, Loss::LeaseEnded | Loss::Removed), "{loss:?}");
        next.check().expect("this one holds it");
    });
}

#[test]
#[ignore = "needs redis"]
fn tokens_grow_though_the_server_forgets_everything() {
    on_redis(&[], async |deployment| {
        let one = open(deployment).await;
        let other = open(deployment).await;
        let guard = one.lock("lock").acquire().lease(LEASE).await.expect("the lock is free");
        let revision = one.kv().put("key", "").await.expect("the write succeeds");
        command(deployment, &["FLUSHALL"]);
        command(deployment, &["SCRIPT", "FLUSH"]);
        let next =
            other.lock("lock").acquire().wait(TEST_TIMEOUT).await.expect("the lock is free again");
        assert!(next.token() > guard.token());
        assert!(other.kv().put("key", "").await.expect("the write succeeds") > revision);
        timeout(TEST_TIMEOUT, guard.lost()).await.expect("the first holder notices the loss");
    });
}

#[test]
#[ignore = "needs redis"]
fn a_holder_notices_that_its_wait_queue_is_deleted() {
    on_redis(&[], async |deployment| {
        let lock = open(deployment).await.lock("lock");
        let guard = lock.acquire().lease(LEASE).await.expect("the lock is free");
        assert_eq!(command(deployment, &["DEL", "{althing}:line:lock:lock"]), "1");
        assert_eq!(guard.lost_at_renewal().await, Loss::Removed);
    });
}

/// A watcher reads again after a change, and then blocks until the next one.
#[test]
#[ignore = "needs redis"]
fn an_idle_watcher_sends_no_requests() {
    on_redis(&[], async |deployment| {
        let althing = open(deployment).await;
        let group = althing.group("workers");
        let membership = group.join("one").await.expect("the join succeeds");
        let mut watch = group.watch().expect("a good name");
        let (told, mut news) = tokio::sync::mpsc::unbounded_channel();
        let watching = tokio::spawn(async move {
            loop {
                watch.changed().await.expect("the server is ready");
                let _ = told.send(watch.members()[0].payload.clone());
            }
        });
        for word in ["two", "three"] {
            membership.set_payload(word).await.expect("it is a member");
            while news.recv().await.expect("the watcher runs") != word.as_bytes() {}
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
            // The INFO command itself is counted.
            quiet = if asked() - before <= 2 { quiet + 1 } else { 0 };
        }
        watching.abort();
    });
}

/// Names that were used once must not accumulate on the server.
#[test]
#[ignore = "needs redis"]
fn nothing_is_left_behind() {
    on_redis(&[], async |deployment| {
        let althing = try_open(&format!("{}?prefix=shop", deployment.url())).await;
        let althing = althing.expect("the server is ready");
        for number in 0..3 {
            let lock = althing.rw_lock(&format!("lock-{number}"));
            let guard = lock.write().await.expect("the lock is free");
            let reader = tokio::spawn(async move { lock.read().await });
            let key = format!("key-{number}");
            althing.kv().write(Write::put(&key, "").ttl(LEASE)).await.expect("a response");
            althing.kv().delete(&key).await.expect("it exists");
            guard.release().await.expect("the release succeeds");
            let reader = reader.await.expect("no panic").expect("the waiter acquires");
            reader.release().await.expect("the release succeeds");
        }
        let keys = command(deployment, &["KEYS", "*"]);
        assert!(keys.lines().all(|key| key.starts_with("{shop}:")), "{keys}");
        althing.close().await;
        assert_eq!(command(deployment, &["KEYS", "*"]), "{shop}:last");
    });
}

#[test]
#[ignore = "needs redis"]
fn different_prefixes_are_isolated() {
    on_redis(&[], async |deployment| {
        let url = |prefix: &str| format!("{}?prefix={prefix}", deployment.url());
        let one = try_open(&url("one")).await.expect("the server is ready");
        let other = try_open(&url("other")).await.expect("the server is ready");
        let _guard = one.lock("lock").acquire().await.expect("the lock is free");
        let guard = other.lock("lock").try_acquire().await.expect("a response");
        assert!(guard.is_some());
        let refused = refusal(&url("a%7Bb")).await;
        assert_eq!(refused.kind(), ErrorKind::Input);
    });
}

/// A router has dropped the state of the client's connection, but new connections work.
#[test]
#[ignore = "needs redis"]
fn a_connection_that_hangs_loses_no_lock() {
    on_redis(&[], async |deployment| {
        let near = open(deployment).await;
        let proxy = Proxy::open(&deployment.addresses()[0]).await;
        let far = try_open(&deployment.url_through(&[proxy.address().to_string()])).await;
        let far = far.expect("the server is ready");
        let held = far.lock("held");
        let wanted = far.lock("wanted");
        let lease = Duration::from_secs(10);
        let guard = held.acquire().lease(lease).await.expect("the lock is free");
        let other = near.lock("wanted").acquire().await.expect("the lock is free");
        let waiting = tokio::spawn(async move { wanted.acquire().lease(lease).await });
        while near.list_members(althing::engine::Kind::Lock, "wanted").await.expect("places").len()
            < 2
        {
            sleep(Duration::from_millis(10)).await;
        }
        proxy.hang_connections();
        sleep(lease + LEASE).await;
        guard.check().expect("the lease was renewed on a new connection");
        other.release().await.expect("the release succeeds");
        let next = timeout(TEST_TIMEOUT, waiting)
            .await
            .expect("the waiter is notified on a new connection");
        next.expect("no panic")
            .expect("the waiter acquires")
            .release()
            .await
            .expect("the release succeeds");
        guard.release().await.expect("the release succeeds");
    });
}

#[test]
#[ignore = "needs redis"]
fn a_release_succeeds_if_its_response_is_lost() {
    on_redis(&[], async |deployment| {
        let near = open(deployment).await;
        let proxy = Proxy::open(&deployment.addresses()[0]).await;
        let far = try_open(&deployment.url_through(&[proxy.address().to_string()])).await;
        let guard = far
            .expect("the server is ready")
            .lock("lock")
            .acquire()
            .await
            .expect("the lock is free");
        proxy.mute();
        let releasing = tokio::spawn(guard.release());
        let next =
            near.lock("lock").acquire().wait(TEST_TIMEOUT).await.expect("the lock was released");
        proxy.cut();
        proxy.heal();
        let released = timeout(TEST_TIMEOUT, releasing).await.expect("the release completes");
        released.expect("no panic").expect("the release succeeds");
        next.release().await.expect("the release succeeds");
    });
}

/// Other libraries have stopped renewing after a reconnect.
#[test]
#[ignore = "needs redis"]
fn leases_are_renewed_through_new_connections() {
    on_redis(&[], async |deployment| {
        let althing = open(deployment).await;
        let guard = althing.lock("lock").acquire().lease(LEASE).await.expect("the lock is free");
        let start = Instant::now();
        while start.elapsed() < 3 * LEASE {
            command(deployment, &["CLIENT", "KILL", "TYPE", "normal"]);
            command(deployment, &["CLIENT", "KILL", "TYPE", "pubsub"]);
            sleep(LEASE / 2).await;
        }
        guard.release().await.expect("the lock was never lost");
    });
}

#[test]
#[ignore = "needs openssl, redis"]
fn locks_work_over_tls() {
    let deployment = servers::redis_with_tls().expect("it is installed");
    runtime().block_on(async {
        let althing = open(&deployment).await;
        let guard = althing.lock("lock").acquire().await.expect("the lock is free");
        guard.release().await.expect("the release succeeds");
        let url = deployment.url();
        let (without, _) = url.split_once('?').expect("it names the certificate");
        let refused = Althing::connect(without).await.expect_err("the certificate is not trusted");
        assert!(refused.to_string().contains("certificate"), "{refused}");
        let plain = without.replace("rediss:", "redis:");
        assert!(Althing::connect(&plain).await.is_err());
    });
}

#[test]
#[ignore = "needs redis"]
fn responses_are_not_bound_by_the_output_limit_of_subscribers() {
    on_redis(&[], async |deployment| {
        let kv = open(deployment).await.kv();
        command(deployment, &["CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0"]);
        for number in 0..8 {
            kv.put(&format!("key{number}"), vec![0; 500_000]).await.expect("the write succeeds");
        }
        assert_eq!(kv.list("key").await.expect("the whole response").len(), 8);
    });
}

#[test]
#[ignore = "needs redis"]
fn a_distant_server_keeps_its_connection() {
    on_redis(&[], async |deployment| {
        let address = &deployment.addresses()[0];
        let proxy = Proxy::open(address).await;
        let url = deployment.url().replace(address, &proxy.address().to_string());
        let kv = try_open(&url).await.expect("the server is ready").kv();
        let newest_client =
            || command(deployment, &["CLIENT", "ID"]).parse::<u64>().expect("an ID");
        // The check of the role and the script together take longer than a stall.
        proxy.slow_down(Duration::from_millis(520));
        // A busy machine can cause a real stall.
        loop {
            let before = newest_client();
            for _ in 0..4 {
                kv.get("key").await.expect("the server answers");
            }
            if newest_client() == before + 1 {
                break;
            }
        }
    });
}
