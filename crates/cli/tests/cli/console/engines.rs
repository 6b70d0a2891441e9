//! What the console asks of an engine, and what it shows if that is down or lacks a feature.

use std::time::{Duration, Instant};

use althing_conformance::servers::{self, RedisSetup};

use super::{Console, run};
use crate::support::{Background, althing, wait_until};

const BEAT: Duration = Duration::from_secs(2);

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs redis"]
fn twenty_viewers_cost_as_much_as_one_and_none_cost_nothing() {
    let setup = RedisSetup::redis().expect("it is installed");
    let redis = setup.single();
    wait_until("Redis is up", || setup.command(&redis.addresses()[0], &["ping"]).contains("PONG"));
    run(&redis.url(), "queue send mail hello");
    let scripts = || -> u32 {
        let stats = setup.command(&redis.addresses()[0], &["info", "commandstats"]);
        let calls =
            stats.split_once("cmdstat_evalsha:calls=").and_then(|it| it.1.split(',').next());
        calls.and_then(|it| it.parse().ok()).expect("Redis counts the scripts")
    };
    let console = Console::start(&redis.url(), &[]);
    let look = || console.wait_for("/", "Nothing needs attention");
    let settled = || {
        std::thread::sleep(BEAT);
        scripts()
    };
    look();
    let before = settled();
    assert_eq!(settled(), before, "nobody looks");
    look();
    let after_one = settled();
    let start = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..20 {
            scope.spawn(|| (0..10).for_each(|_| drop(look())));
        }
    });
    let beats = start.elapsed().div_duration_f64(BEAT) as u32 + 2;
    let one = after_one - before;
    let twenty = scripts() - after_one;
    assert!(one > 0 && twenty <= beats * one, "{twenty} scripts in {beats} beats, {one} for one");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs redis"]
fn an_unreachable_engine_leaves_the_old_data_as_old() {
    let mut redis = servers::redis().expect("it is installed");
    redis.nodes()[0].kill();
    let console = Console::start(&redis.url(), &[]);
    console.wait_for("/", "Cannot be read");
    redis.nodes()[0].start();
    console.wait_for("/", "Nothing needs attention");
    run(&redis.url(), "queue send mail hello");
    console.wait_for("/queues", "name=mail");
    redis.nodes()[0].pause();
    assert!(console.wait_for("/queues", "Old data: Queues").contains("name=mail"));
    redis.nodes()[0].kill();
    assert!(!console.wait_for("/", "The state is unknown").contains("Nothing needs attention"));
    redis.nodes()[0].start();
    console.wait_for("/", "Nothing needs attention");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs nats"]
fn a_broker_lists_its_dead_only_on_request() {
    let nats = servers::nats().expect("it is installed");
    let console = Console::start(&nats.url(), &["--write"]);
    let engine = nats.url();
    assert!(console.wait_for("/locks", "Not on this engine").contains("NATS"));
    run(&engine, "queue send mail --id first hello");
    run(&engine, "queue run mail --attempts 1 --wait 1s -- false");
    console.wait_for("/", "1 dead message");
    let live = console.wait_for("/queue?name=mail", "Replay all");
    let listed = console.get("/queue?name=mail&stage=dead");
    assert!(live.contains("data-next-ms") && !live.contains("id=first"), "{live}");
    assert!(!listed.contains("data-next-ms") && listed.contains("id=first"), "{listed}");
    assert!(!listed.contains("verb=cancel") && !listed.contains("Pause the queue"));
    assert_eq!(console.post("verb=replay&name=mail&id=first").status, 303);
    assert_eq!(run(&engine, "queue failed mail"), "");
}

#[test]
fn a_development_cluster_has_a_console() {
    let mut command = althing();
    command.args(["server", "dev", "--tls", "--ports", "random", "-o", "json"]);
    let process = parking_lot::Mutex::new(Background::of(command));
    let url = process.lock().json()["console"].as_str().expect("it prints the address").to_owned();
    let (listen, token) = url["http://".len()..].split_once("/?token=").expect("it has a token");
    let console = Console { process, listen: listen.to_owned(), token: token.to_owned(), url };
    console.wait_for("/", "3 of 3 up");
    assert_eq!(console.post("verb=save-key&name=greeting&value=hello").status, 405);
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs rabbitmq"]
async fn the_queues_of_rabbitmq_are_checked_once_they_are_named() {
    let rabbitmq = servers::rabbitmq().expect("it is installed");
    let engine = rabbitmq.url();
    // A broker that is starting can refuse the login, which would end the console.
    althing_conformance::connect(&engine).await.close().await;
    let unnamed = Console::start(&engine, &[]);
    assert!(!unnamed.wait_for("/", "--queue NAME").contains("Nothing needs attention"));
    run(&engine, "queue send mail hello");
    run(&engine, "queue run mail --attempts 1 --wait 1s -- false");
    Console::start(&engine, &["--queue", "mail"]).wait_for("/", "1 dead message");
    Console::start(&engine, &["--queue", "mail,male"]).wait_for("/", "male/default does not exist");
}

#[tokio::test]
async fn internal_keys_and_invalid_records_hide_nothing_else() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let engine = format!("sqlite:{}/a.db", folder.path().display());
    let kv = althing_conformance::connect(&engine).await.kv();
    let internal = (0..120).map(|it| format!("althing-transactions/{it}"));
    for key in internal.chain(["a", "althing.x", "b"].map(str::to_owned)) {
        kv.put(&key, "no JSON").await.expect("it is written");
    }
    let console = Console::start(&engine, &[]);
    assert_eq!(console.wait_for("/keys", "name=b").matches("key?name=").count(), 3);
    console.wait_for("/keys?q=althing-", "Next page");
    console.wait_for("/sagas", "1 to 50 of 120");
}

#[test]
fn an_offered_command_names_the_store_in_any_folder() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let here = std::env::current_dir().expect("it exists");
    let relative = format!("{}{}", "../".repeat(here.iter().count()), folder.path().display());
    let console = Console::start(&format!("sqlite:{relative}/a.db"), &[]);
    let page = console.wait_for("/queues", " --engine ");
    assert!(page.contains("sqlite:/"), "{page}");
}
