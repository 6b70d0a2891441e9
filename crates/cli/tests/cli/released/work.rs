//! Finishes the locks, messages, jobs, schedules and outbox rows of a release.

use std::process::Command;

use serde_json::{Value, json};

use super::Release;
use crate::support::{Background, Site, feed, wait_until};

/// The data of one release on one engine.
pub(super) struct Stored {
    pub(super) release: Release,
    pub(super) engine: &'static str,
    pub(super) url: String,
    site: Site,
}

impl Stored {
    pub(super) fn new(release: Release, engine: &'static str, url: String) -> Self {
        Self { release, engine, url, site: Site::new() }
    }

    pub(super) fn finish(&self) {
        let has_queues = self.release.is_since("e89c7d97") && self.engine != "zookeeper";
        // A queue of a cluster opens once the leases of the crashed consumers have ended.
        let probe = if has_queues { "queue list mail" } else { "lock list" };
        wait_until("the engine opens", || feed(&mut self.command(probe), b"").status.success());

        if has_queues {
            self.finish_messages();
        }
        if has_queues && self.release.is_since("595b72c4") && self.engine != "kafka" {
            self.finish_tasks();
        }
        if self.is_broker() {
            return;
        }

        self.take_lock();
        self.finish_sagas();
        if self.release.is_since("595b72c4") {
            self.continue_schedules();
        }
        if has_queues {
            self.finish_further_queues();
        }
        if has_queues && (self.engine != "althing" || self.release.is_since("595b72c4")) {
            self.finish_job();
        }
        if has_queues && ["sqlite", "postgres", "mariadb"].contains(&self.engine) {
            let _relay = Background::of(self.command(&format!("outbox relay --from {}", self.url)));
            assert_eq!(self.prints("queue receive orders --count 2 --wait 1m"), "first\nsecond\n");
        }
    }

    pub(super) fn is_broker(&self) -> bool {
        ["nats", "rabbitmq", "kafka"].contains(&self.engine)
    }

    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = self.site.command(line, "");
        command.env("ALTHING_ENGINE", &self.url);
        command
    }

    #[track_caller]
    pub(super) fn prints(&self, line: &str) -> String {
        let output = feed(&mut self.command(line), b"");
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    #[track_caller]
    pub(super) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.prints(&format!("{line} -o json"))).expect("JSON")
    }

    fn take_lock(&self) {
        let token = self.prints("lock report --wait 1m -- printenv ALTHING_LOCK_TOKEN");
        let earlier = self.release.fact(&format!("{} token", self.engine)).as_u64();
        assert!(token.trim().parse().ok() > earlier, "{token} follows {earlier:?}");
    }

    fn finish_messages(&self) {
        assert_eq!(self.prints("queue failed mail"), "dead\t1\texit status: 65\tdead\n");
        if !self.is_broker() {
            assert_eq!(self.json("queue send mail again --id dead")["duplicates"], 1);
        }
        self.prints("queue retry mail");

        let mut expected = vec!["dead", "delayed", "held", "ready", "second"];
        expected.retain(|body| *body != "delayed" || self.engine != "kafka");
        let count = expected.len();
        let received = self.prints(&format!("queue receive mail --count {count} --wait 1m"));
        let mut bodies = Vec::from_iter(received.lines());
        let of_key = bodies.iter().filter(|body| ["held", "second"].contains(body));
        assert!(of_key.eq(&["held", "second"]), "{bodies:?}");
        bodies.sort_unstable();
        assert_eq!(bodies, expected);

        if !self.is_broker() {
            self.assert_all_done("mail", count + 1);
        }
    }

    fn finish_further_queues(&self) {
        assert_eq!(self.json("queue receive retried --wait 1m")["attempt"], 2);

        let received = self.prints("queue receive bulk --count 150 --wait 1m");
        let mut numbers = Vec::from_iter(received.lines().map(|line| line.parse().ok()));
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter((1..=150).map(Some)));
        self.assert_all_done("bulk", 150);

        if self.release.is_since("595b72c4") {
            assert!(
                !feed(&mut self.command("queue receive paused --wait 200ms"), b"").status.success()
            );
            assert_eq!(self.json("queue policy paused")["attempts"], 7);
            self.prints("queue resume paused");
            assert_eq!(self.prints("queue receive paused --wait 1m"), "waits\n");
        }
    }

    fn assert_all_done(&self, queue: &str, count: usize) {
        let group = self.json(&format!("queue list {queue}"))["groups"][0].clone();
        assert_eq!((&group["sent"], &group["done"]), (&json!(count), &json!(count)), "{queue}");
    }

    fn finish_job(&self) {
        // The crash can precede the record of the failure. Then that task is still held too.
        let failed = self.json("job list")["jobs"][0]["failed"].clone();
        assert_eq!(self.json("job retry old"), json!({ "retried": failed }));
        let worker = feed(self.command("work --only old --until-done").env("FIXED", "1"), b"");
        assert!(worker.status.success(), "{worker:?}");

        let job = self.json("job list")["jobs"][0].clone();
        let found = (&job["phase"], &job["total"], &job["done"]);
        assert_eq!(found, (&json!("finished"), &json!(4), &json!(4)));
        // The result of the first task expires a year after the recording.
        assert!(self.prints("job results old").ends_with("b\nc\nd e\n"));
    }

    fn continue_schedules(&self) {
        let names = || {
            let listed = self.json("cron list")["schedules"].as_array().cloned();
            Vec::from_iter(listed.expect("a list").iter().map(|schedule| schedule["name"].clone()))
        };
        let before = names();
        let report = self.json("cron show report");
        let is_paused = self.release.is_since("53f0baca");
        assert!(report["last"].is_string() && report["paused"] == is_paused, "{report}");

        self.prints("cron resume report");
        let mut ticking = self.command("cron report");
        ticking.args(["* * * * * *", "--", "echo", "tick"]);
        assert_eq!(Background::of(ticking).line(), "tick");

        if self.release.is_since("53f0baca") {
            std::fs::write(self.site.path("crontab"), "0 3 1 1 * echo new year\n").expect("a file");
            let running = Background::of(self.command("cron nightly --file crontab"));
            let entry =
                before.iter().filter_map(Value::as_str).find(|it| it.starts_with("nightly"));
            let trigger = format!("cron trigger {}", entry.expect("the entry is stored"));
            wait_until("it runs", || feed(&mut self.command(&trigger), b"").status.success());
            assert_eq!(running.line(), "new year");
        }
        assert_eq!(names(), before);
    }
}
