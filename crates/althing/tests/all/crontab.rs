//! Deploys, edits and rollbacks of a crontab whose entries tick each minute.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use althing::schedule::Cron;
use althing::schedule::crontab::{Crontab, Line};
use althing::work::Worker;
use althing::{Althing, AsClient as _, ErrorKind};
use tokio::task::JoinSet;
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);

struct Site {
    althing: Althing,
    /// The command and the time of each tick.
    ticks: Arc<Mutex<Vec<(&'static str, SystemTime)>>>,
}

impl Site {
    /// Returns in the middle of a minute.
    async fn new() -> Self {
        let althing = Althing::in_memory();
        let now = althing_engine_api::clock::system_time();
        let next = each_minute().next_after(now).expect("a tick");
        sleep(next.duration_since(now).expect("it is later") + MINUTE / 2).await;
        Self { althing, ticks: Arc::default() }
    }

    /// Starts a process, which ends when the result is dropped.
    async fn deploy(&self, commands: &[&'static str]) -> JoinSet<()> {
        sleep(Duration::from_millis(10)).await;
        let line = |command: &&str| {
            let program = command.split(' ').next().unwrap_or_default();
            let name = format!("shop.{}", command.replace([' ', '\''], ""));
            Line::new(&name, &each_minute(), (program, command), "")
        };
        let lines = commands.iter().map(line).collect();
        let joined = Crontab::join(self.althing.as_client(), "shop", lines, MINUTE / 6).await;
        let crontab = joined.expect("it is stored");

        let mut process = JoinSet::new();
        for (name, &command) in crontab.schedule_names().iter().zip(commands) {
            let ticks = self.ticks.clone();
            let run = self.althing.schedule(name, each_minute()).of_line(&line(&command)).run_on(
                Worker::new(1),
                move |tick, _| {
                    ticks.lock().expect("no holder panics").push((command, tick.time));
                    async { Ok(()) }
                },
            );
            process.spawn(async { run.await.expect("it runs") });
        }
        process.spawn(async { panic!("{}", crontab.keep_stored().await) });
        process
    }

    /// Returns the programs that run in the next minute, and all that have run since the last call.
    async fn next_minute(&self) -> String {
        sleep(MINUTE).await;
        let ticks = std::mem::take(&mut *self.ticks.lock().expect("no holder panics"));
        let mut programs =
            Vec::from_iter(ticks.iter().filter_map(|(command, ..)| command.split(' ').next()));
        programs.sort_unstable();
        programs.join(" ")
    }

    async fn commands(&self) -> Vec<String> {
        let listed = self.althing.list_schedules().await.expect("they are listed");
        listed.into_iter().map(|status| status.command.unwrap_or_default()).collect()
    }
}

fn each_minute() -> Cron {
    Cron::new("* * * * *").expect("it is valid")
}

#[tokio::test(start_paused = true)]
async fn an_edit_and_its_rollback_repeat_no_tick() {
    let site = Site::new().await;
    let old = site.deploy(&["backup a", "backup b", "report"]).await;
    assert_eq!(site.next_minute().await, "backup backup report");

    // No likeness tells which backup has become which.
    let new = site.deploy(&["backup c", "backup d", "report -v"]).await;
    assert_eq!(site.next_minute().await, "backup backup report");
    drop(old);
    assert_eq!(site.next_minute().await, "backup backup report");
    assert_eq!(site.commands().await, ["backup c", "backup d", "report -v"]);

    drop(new);
    let _old = site.deploy(&["backup a", "backup b", "report"]).await;
    assert_eq!(site.next_minute().await, "backup backup report");
    assert_eq!(site.commands().await, ["backup a", "backup b", "report"]);
}

#[tokio::test(start_paused = true)]
async fn only_the_command_of_the_newest_process_runs() {
    let site = Site::new().await;
    let mut processes = Vec::new();
    for command in ["backup", "nice backup", "ionice backup", "backup"] {
        processes.push(site.deploy(&[command]).await);
        for _ in 0..3 {
            assert_eq!(Some(&*site.next_minute().await), command.split(' ').next());
        }
    }
    let listed = site.althing.list_schedules().await.expect("they are listed");
    assert_eq!((&*listed[0].name, listed[0].processes), ("shop.backup", 4));
}

#[tokio::test(start_paused = true)]
async fn a_space_between_quotes_makes_another_command() {
    let site = Site::new().await;
    let _old = site.deploy(&["backup 'a b'"]).await;
    let _new = site.deploy(&["backup 'a  b'"]).await;
    sleep(5 * MINUTE).await;

    let ticks = site.ticks.lock().expect("no holder panics");
    assert_eq!(Vec::from_iter(ticks.iter().map(|(command, _)| *command)), ["backup 'a  b'"; 5]);
}

#[tokio::test(start_paused = true)]
async fn no_deletion_revives_a_retired_entry() {
    let site = Site::new().await;
    let processes = [site.deploy(&["backup", "report"]).await, site.deploy(&["report"]).await];
    assert_eq!(site.next_minute().await, "report");
    for name in ["shop", "shop.backup"] {
        let deleted = site.althing.delete_schedule(name).await;
        assert_eq!(deleted.map_err(|error| error.kind()), Err(ErrorKind::Input), "{name}");
    }
    assert_eq!(site.next_minute().await, "report");

    drop(processes);
    sleep(MINUTE).await;
    site.althing.delete_schedule("shop").await.expect("no process has it");
    assert!(site.commands().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_former_file_holds_again_after_a_canary() {
    let site = Site::new().await;
    let _old = site.deploy(&["backup", "report"]).await;
    let canary = site.deploy(&["report"]).await;
    assert_eq!(site.next_minute().await, "report");
    let retired = site.althing.trigger_schedule("shop.backup").await;
    assert_eq!(retired.map_err(|error| error.kind()), Err(ErrorKind::NotFound));

    drop(canary);
    assert_eq!(site.next_minute().await, "backup report");
}

#[tokio::test(start_paused = true)]
async fn a_pause_outlasts_edits_and_absence() {
    let site = Site::new().await;
    let mut process = site.deploy(&["backup", "report"]).await;
    sleep(Duration::from_secs(1)).await;
    site.althing.pause_schedule("shop.backup").await.expect("it exists");

    for file in [
        &["backup -v", "report"][..],
        &["nice backup", "report"],
        &["save", "report"],
        &["report"],
        &["report"],
        &["save", "report"],
    ] {
        drop(process);
        process = site.deploy(file).await;
        assert_eq!(site.next_minute().await, "report", "{file:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_pause_of_a_file_covers_new_entries_and_ends_no_other() {
    let site = Site::new().await;
    let _old = site.deploy(&["backup", "report"]).await;
    sleep(Duration::from_secs(1)).await;
    site.althing.pause_schedule("shop.backup").await.expect("it exists");
    site.althing.pause_schedule("shop").await.expect("it exists");

    let _new = site.deploy(&["backup", "report", "sweep"]).await;
    assert_eq!(site.next_minute().await, "");
    let alone = site.althing.resume_schedule("shop.report").await;
    assert_eq!(alone.map_err(|error| error.kind()), Err(ErrorKind::Input));

    site.althing.resume_schedule("shop").await.expect("it exists");
    assert_eq!(site.next_minute().await, "report sweep");
}
