//! What queues and relays cost a PostgreSQL server.

use std::time::{Duration, Instant};

use althing::health::{Health, Scope};
use althing::outbox::{self, Outbox};
use althing::queue::{Consumer, Message};
use althing::schedule::Cron;
use althing::work::Worker;
use althing_conformance::retry;
use althing_conformance::{Deployment, TEST_TIMEOUT, connect, eventually, servers};
use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, NoTls};

const HOUR: Duration = Duration::from_secs(3600);

/// Returns a server that counts its statements, and a connection to it.
async fn start() -> (Deployment, Client) {
    let server = servers::postgres_with(&["shared_preload_libraries=pg_stat_statements"])
        .expect("it is installed");
    let url = server.url();
    let (client, connection) = retry(async || tokio_postgres::connect(&url, NoTls).await).await;
    tokio::spawn(connection);
    client.batch_execute("CREATE EXTENSION pg_stat_statements").await.expect("it is installed");
    (server, client)
}

async fn count(client: &Client, query: &str) -> i64 {
    client.query_one(query, &[]).await.expect(query).get(0)
}

/// Counts the statements with this text, except those that count.
async fn calls(client: &Client, text: &str) -> i64 {
    let query = format!(
        "SELECT coalesce(sum(calls), 0)::bigint FROM pg_stat_statements
          WHERE query LIKE '%{text}%' AND query NOT LIKE '%pg_stat_statements%'"
    );
    count(client, &query).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn an_idle_consumer_makes_at_most_one_query_a_second() {
    let (server, client) = start().await;
    let consumer =
        connect(&server.url()).await.queue("mail").consumer().start().await.expect("it starts");
    let measure = async {
        sleep(Duration::from_secs(2)).await;
        let start = Instant::now();
        let before = calls(&client, "").await;
        sleep(Duration::from_secs(15)).await;
        (calls(&client, "").await - before, start.elapsed().as_secs())
    };
    tokio::select! {
        received = consumer.receive() => panic!("{received:?}"),
        (queries, seconds) = measure => {
            println!("{queries} queries in {seconds} s");
            assert!((1..=seconds).contains(&queries.unsigned_abs()), "{queries} in {seconds} s");
            let counts = calls(&client, ".althing_queue_counts").await;
            assert_eq!(counts, 0, "nothing records its gauges");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn two_hundred_queues_share_ten_connections() {
    let (server, client) = start().await;
    let althing = connect(&server.url()).await;
    let mut consumers = Vec::new();
    for queue in (0..200).map(|it| althing.queue(&format!("queue-{it}"))) {
        queue.send("held").await.expect("stored");
        consumers
            .push(queue.consumer().lease(Duration::from_secs(8)).start().await.expect("it starts"));
    }
    // All of them renew at the same time.
    let held = try_join_all(consumers.iter().map(Consumer::receive)).await.expect("they arrive");
    let others = "SELECT count(*) - 1 FROM pg_stat_activity WHERE backend_type = 'client backend'";
    let mut most = 0;
    while calls(&client, "queue_renew(").await < 200 {
        most = most.max(count(&client, others).await);
        sleep(Duration::from_millis(20)).await;
    }
    try_join_all(held.into_iter().map(|it| it.done())).await.expect("the leases are held");
    most = most.max(count(&client, others).await);
    println!("{most} connections");
    assert!(most <= 10, "{most} connections");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_burst_of_sends_shares_notifications_outside_their_transactions() {
    let (server, client) = start().await;
    let queue = connect(&server.url()).await.queue("mail");
    try_join_all((0..400).map(|_| queue.send("burst"))).await.expect("stored");
    let notifications = calls(&client, "pg_notify").await;
    assert!((1..200).contains(&notifications), "{notifications} notifications");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_consumer_is_woken_again_after_its_listening_connection_breaks() {
    let (server, client) = start().await;
    let theirs = connect(&format!("{}?application_name=consumer", server.url())).await;
    let ours = connect(&server.url()).await;
    let consumer = theirs.queue("mail").consumer().poll(HOUR).start().await.expect("it starts");
    let cut = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
                WHERE application_name = 'consumer'";
    for cuts in 0..2 {
        while calls(&client, "LISTEN").await <= cuts || count(&client, cut).await == 0 {
            assert!(timeout(Duration::from_millis(100), consumer.receive()).await.is_err());
        }
        ours.queue("mail").send("meanwhile").await.expect("stored");
        let received = timeout(TEST_TIMEOUT, consumer.receive()).await.expect("it arrives");
        received.expect("the engine works").done().await.expect("the lease is held");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_relay_is_woken_by_the_trigger_or_by_a_notification() {
    let (server, client) = start().await;
    let outbox = Outbox::open(&server.url()).await.expect("a URL");
    let broker = connect("mem:woken").await;
    outbox.create_tables().await.expect("created");
    for _ in 0..2 {
        outbox.create_trigger().await.expect("created");
    }
    let relay = outbox.relay(&broker).await.expect("a relay").poll(HOUR);
    let consumer = broker.queue("mail").consumer().start().await.expect("it starts");
    let relaying = tokio::spawn(async move { relay.run().await });
    let receive = async |time| timeout(time, consumer.receive()).await.ok().and_then(Result::ok);
    assert!(receive(Duration::from_secs(1)).await.is_none());
    outbox::send(&client, "mail", "by the trigger").await.expect("written");
    receive(TEST_TIMEOUT).await.expect("it arrives").done().detach();

    client.batch_execute("ALTER TABLE althing_outbox DISABLE TRIGGER ALL").await.expect("altered");
    sleep(Duration::from_millis(500)).await;
    outbox::send(&client, "mail", "by a notification").await.expect("written");
    outbox::notify(&client).await.expect("sent");
    receive(TEST_TIMEOUT).await.expect("it arrives").done().detach();
    relaying.abort();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_relay_deletes_the_rows_of_many_queues_together() {
    let (server, client) = start().await;
    let outbox = Outbox::open(&server.url()).await.expect("a URL");
    outbox.create_tables().await.expect("created");
    let write =
        "INSERT INTO althing_outbox (queue, body) SELECT n, '' FROM generate_series(1, 500) n";
    client.batch_execute(write).await.expect("written");
    let relay = outbox.relay(&althing::Althing::in_memory()).await.expect("a relay");
    let is_empty = async || count(&client, "SELECT count(*) FROM althing_outbox").await == 0;
    tokio::select! {
        never = relay.run() => match never {},
        () = eventually("rows stay", is_empty) => {}
    }
    assert_eq!(calls(&client, "DELETE FROM althing_outbox").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn idle_consumers_do_not_all_ask_for_each_message() {
    const CONSUMERS: u64 = 30;
    const MESSAGES: u64 = 200;
    let (server, client) = start().await;
    let queue = connect(&server.url()).await.queue("mail");
    let mut workers = tokio::task::JoinSet::new();
    let began = Instant::now();
    for _ in 0..CONSUMERS {
        let consumer = connect(&server.url()).await.queue("mail").consumer().start().await;
        let consumer = consumer.expect("it starts");
        workers.spawn(async move {
            while let Ok(delivery) = consumer.receive().await {
                delivery.done().detach();
            }
        });
    }
    for done in 1..=MESSAGES {
        queue.send("").await.expect("stored");
        eventually("it waits", async || queue.counts().await.is_ok_and(|it| it.done == done)).await;
    }
    let claims = calls(&client, "queue_take").await.unsigned_abs();
    assert!(claims >= MESSAGES, "{claims} claims");
    // Each consumer also looks at most once a second.
    let for_messages = claims.saturating_sub(CONSUMERS * began.elapsed().as_secs());
    assert!(for_messages < MESSAGES * CONSUMERS / 4, "{claims} claims");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_worker_keeps_one_connection_while_it_waits_or_its_tasks_run() {
    const WORKERS: usize = 6;
    let (server, client) = start().await;
    Outbox::open(&server.url()).await.expect("a URL").create_tables().await.expect("created");
    let queue = connect(&server.url()).await.queue("mail");
    queue.send_all(vec![Message::new(""); WORKERS / 2]).await.expect("stored");

    let mut workers = tokio::task::JoinSet::new();
    for _ in 0..WORKERS {
        let own = connect(&format!("{}?application_name=worker", server.url())).await;
        let consumer = own.queue("mail").consumer().lease(Duration::from_secs(9)).prefetch(1);
        let consuming = Worker::new(1).consume(consumer.start().await.expect("it starts"));
        workers.spawn(own.tasks("mail").relay_during(consuming.run(|_| std::future::pending())));
    }

    eventually("no lease is renewed", async || calls(&client, "queue_renew(").await > 0).await;
    let open = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'worker'";
    eventually("further ones stay", async || count(&client, open).await == WORKERS as i64).await;
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Mail {}

impl althing::tasks::Task for Mail {
    const NAME: &str = "mail";
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn three_workers_relay_and_another_replaces_them() {
    let (server, client) = start().await;
    let althing = connect(&server.url()).await;
    althing.tasks("mail").create_outbox().await.expect("created");
    let relays = althing.group("public.althing_outbox/mail");
    let count_relays = async || relays.members().await.expect("listed").len();
    let start_worker = async |workers: &mut tokio::task::JoinSet<()>| {
        let tasks = connect(&server.url()).await.tasks("mail");
        workers.spawn(tasks.relay_during(std::future::pending()));
    };

    let mut first = tokio::task::JoinSet::new();
    for _ in 0..3 {
        start_worker(&mut first).await;
    }
    eventually("not all relay", async || count_relays().await == 3).await;

    let mut later = tokio::task::JoinSet::new();
    for _ in 0..2 {
        start_worker(&mut later).await;
        sleep(Duration::from_millis(500)).await;
        assert_eq!(count_relays().await, 3);
    }

    first.shutdown().await;
    althing.tasks("mail").send(&Mail {}).within(&client).await.expect("written");
    let queue = althing.queue("mail");
    eventually("it stays", async || queue.counts().await.is_ok_and(|it| it.sent == 1)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn idle_schedules_share_their_requests() {
    const SCHEDULES: usize = 200;
    const WINDOW: Duration = Duration::from_secs(5);
    let (server, client) = start().await;
    let althing = connect(&server.url()).await;
    let worker = Worker::new(1);
    let mut running = tokio::task::JoinSet::new();
    for number in 0..SCHEDULES {
        let cron = Cron::new("0 0 29 2 *").expect("it is valid");
        let schedule = althing.schedule(&number.to_string(), cron);
        running.spawn(schedule.run_on(worker.clone(), async |_, _| Ok(())));
    }
    let have_started =
        async || althing.list_schedules().await.is_ok_and(|it| it.len() == SCHEDULES);
    eventually("not all have started", have_started).await;

    let is_quiet = async || {
        let before = calls(&client, "").await;
        sleep(WINDOW).await;
        calls(&client, "").await - before < SCHEDULES as i64 / 10
    };
    eventually("each asks by itself", is_quiet).await;
    assert!(running.try_join_next().is_none(), "a schedule has ended");
}

/// Returns the buffers that the server has read for `work`.
async fn buffers(client: &Client, work: impl Future) -> i64 {
    let sum = "SELECT sum(shared_blks_hit + shared_blks_read)::bigint FROM pg_stat_statements";
    let before = count(client, sum).await;
    work.await;
    count(client, sum).await - before
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn scheduled_messages_add_nothing_to_a_health_report() {
    let (server, client) = start().await;
    let queue = connect(&server.url()).await.queue("mail");
    let scope = Scope::new(server.url().parse().expect("a URL"));
    let health = Health::new(scope).await.expect("it opens");
    let cost_after_scheduling = async |count| {
        queue.send_all(vec![Message::new("").delay(HOUR); count]).await.expect("stored");
        client.batch_execute("VACUUM ANALYZE").await.expect("it is allowed");
        let mut costs = Vec::new();
        for _ in 0..10 {
            costs.push(buffers(&client, health.report()).await);
        }
        // A connection first reads the catalog, and after five calls it can change its plans.
        costs[7..].iter().copied().min().expect("three reports")
    };

    let first = cost_after_scheduling(15_000).await;
    let later = cost_after_scheduling(85_000).await;
    assert!(2 * later <= 3 * first, "{later} buffers after {first}");
}

async fn open_snapshot(server: &Deployment) -> Client {
    let (client, connection) =
        tokio_postgres::connect(&server.url(), NoTls).await.expect("a login");
    tokio::spawn(connection);
    client
        .batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        .await
        .expect("a snapshot");
    client
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn an_open_snapshot_does_not_make_messages_more_expensive() {
    let (server, client) = start().await;
    let queue = connect(&server.url()).await.queue("mail");
    let consumer = queue.consumer().start().await.expect("it starts");
    let one_by_one = async |count| {
        for _ in 0..count {
            let (sent, received) = tokio::join!(queue.send(""), consumer.receive());
            sent.and(received).expect("it arrives").done().await.expect("the lease is held");
        }
    };
    one_by_one(50).await;
    let _backup = open_snapshot(&server).await;
    let first = buffers(&client, one_by_one(100)).await;
    one_by_one(1000).await;
    queue.send_all(vec![""; 100_000]).await.expect("stored");
    for _ in 0..100_000 {
        consumer.receive().await.expect("it arrives").done().detach();
    }
    // The marks follow a burst within some messages.
    sleep(Duration::from_millis(300)).await;
    one_by_one(50).await;
    let later = buffers(&client, one_by_one(100)).await;
    println!("buffers for 100 messages: {first} at first, {later} later");
    assert!(later <= 5 * first, "{later} buffers after {first}");
}

/// Each way by which a message becomes due before a mark that has passed it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn no_message_stays_below_a_low_water_mark() {
    let (server, client) = start().await;
    let queue = connect(&server.url()).await.queue("mail");
    let consumer = queue.consumer().lease(HOUR).start().await.expect("it starts");
    let receive = async || {
        timeout(TEST_TIMEOUT, consumer.receive()).await.expect("it arrives").expect("a message")
    };
    let raise_marks = async || {
        for _ in 0..40 {
            queue.send("other").await.expect("stored");
            receive().await.done().await.expect("the lease is held");
        }
    };
    queue
        .send_all(["first", "second"].map(|it| Message::new(it).key("key")))
        .await
        .expect("stored");
    let held = receive().await;
    raise_marks().await;
    held.release().await.expect("the lease is held");
    let released = receive().await;
    raise_marks().await;
    released.done().await.expect("the lease is held");
    let unblocked = receive().await;
    assert_eq!(unblocked.body(), b"second");
    unblocked.done().await.expect("the lease is held");
    // A consumer with a shorter lease takes a message, and dies.
    let crash = "UPDATE althing_queue_groups SET leased_from = now() + interval '1 hour';
        SELECT althing_queue_send('mail', 0, true, '{0}', '{short}', '{\"\"}', '{NULL}', '{NULL}');
        SELECT althing_queue_take_4('mail', 'default', 1, 1000, 5, 0, 0, 0)";
    client.batch_execute(crash).await.expect("it is leased");
    assert_eq!(receive().await.attempt(), 2);
    queue.consumer().start().await.expect("the group exists");
    assert_eq!(count(&client, "SELECT count(*) FROM althing_queue_groups").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn an_idle_relay_passes_over_refused_and_dead_rows() {
    let (server, client) = start().await;
    let outbox = Outbox::open(&server.url()).await.expect("a URL");
    outbox.create_tables().await.expect("created");
    let _backup = open_snapshot(&server).await;
    let write = async |rows: &str| {
        let insert =
            format!("INSERT INTO althing_outbox (queue, body, refusal) SELECT 'mail', '', {rows}");
        client.batch_execute(&insert).await.expect("written");
    };
    write("'invalid' FROM generate_series(1, 100000)").await;
    let broker = althing::Althing::in_memory();
    let relay = outbox.relay(&broker).await.expect("a relay").poll(Duration::from_millis(10));
    let relaying = tokio::spawn(async move { relay.run().await });
    let polls = async || {
        let end = calls(&client, "FROM althing_outbox").await + 100;
        eventually("it stops", async || calls(&client, "FROM althing_outbox").await > end).await;
    };
    let pages = count(&client, "SELECT pg_relation_size('althing_outbox') / 8192").await;
    polls().await;
    let beside_refused = buffers(&client, polls()).await;
    assert!(beside_refused < pages, "{beside_refused} buffers for {pages} pages");

    let dead =
        "NULL FROM generate_series(1, 200000); DELETE FROM althing_outbox WHERE refusal IS NULL";
    write(dead).await;
    write("NULL").await;
    polls().await;
    let beside_dead = buffers(&client, polls()).await;
    println!("buffers for 100 polls: {beside_refused}, {beside_dead}; pages: {pages}");
    assert!(beside_dead < 50 * pages, "{beside_dead} buffers for {pages} pages");
    let late = "UPDATE althing_outbox SET refusal = NULL WHERE seq = 1";
    client.batch_execute(late).await.expect("it is below the mark");
    let has_both = async || broker.queue("mail").counts().await.is_ok_and(|it| it.sent == 2);
    eventually("a row waits", has_both).await;
    relaying.abort();
}
